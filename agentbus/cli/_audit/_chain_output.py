"""The chain of one message in an audit log, as ``agentbus audit show --about`` shows it."""

from __future__ import annotations

from argparse import Namespace

from agentbus.observability._terminal import shell_word

from .. import _output as output
from .._why._lookup import GUIDES, can_write
from ._chain_search import COLUMNS, NUMBERS, LoggedChain, first_of, members
from ._verification import Shown, print_records, types_for


def show_chain(arguments: Namespace) -> int:
    """Prints the chain to which a message belongs; 1 when the log has none, or a record is not as it was logged."""
    shown, known = Shown(arguments), types_for(arguments)
    first = first_of(shown.entries, arguments.about)
    found = [each for index in members(shown.entries, first) for each in shown.records(index, 1)]
    if not found:
        folder = shell_word(arguments.folder)
        output.note(f"no record is about {arguments.about!r}: agentbus audit show {folder} shows the ids")
        return 1
    if arguments.json:
        print_records(arguments, found, known, head=True)
        return shown.ended()
    chain = LoggedChain(found, first, arguments.about)
    guides = {} if can_write("├└│─") else GUIDES
    rows = [(*facts, said.translate(guides)) for *facts, said in chain.rows(known, arguments.count)]
    output.table(COLUMNS, rows, NUMBERS)
    if chain.size > arguments.count:
        output.note(f"{chain.size:,} messages: the {arguments.count:,} nearest are shown. Show more with -n, or --json")
    return shown.ended()

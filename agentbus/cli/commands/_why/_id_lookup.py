"""Look up an ID, and print either the decisions about that job or the causes of that message."""

from __future__ import annotations

import asyncio
import sys
from argparse import Namespace
from collections.abc import Sequence
from typing import Any

from agentbus._concurrency._tasks import OwnedTasks
from agentbus._inspection._cause_tree import COLUMNS, CauseTree, records, rows
from agentbus._inspection._chain_search import Chain
from agentbus._inspection._job_decisions import read_decisions
from agentbus._inspection._queries import CommandConnection, find_chain
from agentbus._support._subjects import Subjects
from agentbus.bidding._codec import CALL
from agentbus.errors import NoResponders

from ..._broker_connection import linked
from ..._output import LiveTable, line, note
from ._job_decisions import show_decisions

GUIDES = str.maketrans("├└│─", "|`|-")
"""ASCII replacements for the lines of a tree, for encodings that lack box-drawing characters."""


async def explain(arguments: Namespace) -> None:
    """Query all nodes and print the result. Raises `NoResponders` if no node knows the ID."""
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        decisions, chain = await _asked(link, arguments)
    tree = CauseTree(chain) if chain is not None and chain.known else None
    if not decisions and tree is None:
        text = f"no node of realm {arguments.realm!r} knows of job {arguments.id!r}, or of a message with that id"
        raise NoResponders(f"{text}. Nodes remember only their newest records, and only until they stop")
    if decisions:
        show_decisions(decisions, as_json=arguments.json)
    if chain is None or tree is None:
        return
    if arguments.json:
        with LiveTable(COLUMNS, (), live=False) as screen:
            screen.records(records(chain, tree))
        return
    if decisions:
        line("")
    with LiveTable(COLUMNS, (), live=False) as screen:
        guides = {} if can_write("├└│─") else GUIDES
        drawn = rows(chain, tree, arguments.realm, arguments.limit)
        screen.rows([(at, message.translate(guides), *more) for at, message, *more in drawn])
    if tree.size > arguments.limit:
        note(
            f"{tree.size:,} messages: the {arguments.limit:,} nearest are shown. Show more with --limit, or use --json"
        )


def can_write(text: str) -> bool:
    """Return whether standard output can encode these characters."""
    try:
        text.encode(sys.stdout.encoding or "utf-8")
    except UnicodeEncodeError:
        return False
    return True


async def _asked(link: CommandConnection, arguments: Namespace) -> tuple[Sequence[dict[str, Any]], Chain | None]:
    """Return the decisions and the chain for an ID. For a job, the chain is returned only with ``--tree``.

    A node without decisions does not reply, and the search for a chain takes several round trips. Both queries
    therefore run concurrently, and the first result may make the other unnecessary.
    """
    subject = Subjects(arguments.realm).why()
    asking = link.collect(subject, arguments.id.encode(), timeout_s=arguments.timeout)
    searching = find_chain(link, arguments.realm, arguments.id, arguments.timeout)
    async with OwnedTasks() as tasks:
        decisions = tasks.spawn(asking, "decisions", expected=Exception)
        chain = tasks.spawn(searching, "chain", expected=Exception)
        await asyncio.wait((decisions, chain), return_when=asyncio.FIRST_COMPLETED)
        if not arguments.tree and decisions.done() and (found := read_decisions(decisions.result())):
            return found, None
        known = await chain
        message = known.messages.get(known.wanted)
        if message is not None and message.type != CALL and not message.subject.startswith(f"{arguments.realm}.call."):
            return (), known  # only calls for bids are jobs
        found = read_decisions(await decisions)
        return found, known if arguments.tree or not found else None

"""Analyze private data that stays with its owners.

If you own data, use 'check' to see how your file is read, and 'serve' to answer questions about it. 'log' lists the
answers that you have given. If someone has run a program on your data, 'show' prints the program's result, so that you
can check the result before you approve its release.

To query other people's data, find the owners with 'ls'. 'ask' returns a statistic with differential privacy, 'overlap'
finds the entries that your list shares with an owner's list, and 'run' runs a WebAssembly program on an owner's table.
'beacon' answers questions about genomes over HTTP, using the GA4GH Beacon v2 protocol.

'check' needs no broker and spends no budget. It shows the first two rows and the last row, because an export may end
with a total or a note. Without --terms or --column, it shows all columns, and counts each row as a person. If some
owners fail, 'ask' prints the result of the others, and exits with status 1.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from ..._common_options import Subcommand, add_subcommands
from . import _asking, _beacon, _check, _records, _serve

ACTS: dict[str, Subcommand] = {
    "check": _check.CHECK,
    "serve": _serve.SERVE,
    "ls": _asking.LS,
    "ask": _asking.ASK,
    "overlap": _asking.OVERLAP,
    "beacon": _beacon.BEACON,
    "run": _asking.RUN,
    "log": _records.LOG,
    "show": _records.SHOW,
}


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, ACTS)


def execute(arguments: Namespace) -> int:
    return ACTS[arguments.act].execute(arguments)

"""List the services that agents offer for a price.

'ls' lists each behavior that has a price. The columns show the price per call (CALL), per chunk of the reply (PART) and
per byte of the reply (BYTE). CREDIT is the most that a buyer may owe. All amounts are in ticks, the smallest unit of
money.

To call such a behavior, use 'agentbus call AGENT BEHAVIOR JSON --pay LIMIT'.

Name the buyer with --buyer, unless you use an identity, whose node name is then the buyer's name. --pay works only with
the escrow ledger, and not with a blockchain.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from dataclasses import asdict

from .. import _output as output
from .._broker_connection import a_node
from .._common_options import Subcommand, add_link, add_subcommands, blocking, seconds

NUMBERS = ("CALL", "PART", "BYTE", "CREDIT")
COLUMNS = ("AGENT", "BEHAVIOR", "REQUEST", *NUMBERS, "ACCOUNT", "DESCRIPTION")


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, ACTS)


def execute(arguments: Namespace) -> int:
    return ACTS[arguments.act].execute(arguments)


def _configure_ls(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=1.0,
        metavar="TIME",
        help="how long to wait for agents to report their prices (default: 1 s)",
    )
    add_link(parser)


async def ls(arguments: Namespace) -> None:
    """Print one line for each priced behavior."""
    from agentbus.hire import listings

    async with a_node(arguments) as node:
        found = [asdict(each) for each in await listings(node, timeout_s=arguments.timeout)]
    if arguments.json:
        for each in found:
            output.record(each)
    else:
        output.table(COLUMNS, [[str(each[column.lower()]) for column in COLUMNS] for each in found], NUMBERS)


ACTS = {"ls": Subcommand(summary="list the behaviors that have a price", configure=_configure_ls, execute=blocking(ls))}

"""List the services that agents offer for a price, or show an account's balance and statement.

'ls' shows the price per call (CALL), per chunk (PART) and per byte of the reply (BYTE). CREDIT is the most that a buyer
may owe. All amounts are in ticks, the smallest unit of money.

To call such a behavior, use 'agentbus call AGENT BEHAVIOR JSON --pay LIMIT'.

The buyer is --buyer, or the identity's node name. --pay works only with the escrow ledger, and not with a blockchain.

'account' reads all transactions from the broker, and needs no running ledger. Money in an open hold is not part of the
balance. With --json, it prints one object, whose 'statement' lists the transactions.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from dataclasses import asdict
from datetime import UTC, datetime

from .. import _output as output
from .._broker_connection import a_node
from .._common_options import Subcommand, add_link, add_subcommands, blocking, count, seconds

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

    async with a_node(arguments, stored_data=False) as node:
        found = [asdict(each) for each in await listings(node, timeout_s=arguments.timeout)]
    if arguments.json:
        for each in found:
            output.record(each)
    else:
        output.table(COLUMNS, [[str(each[column.lower()]) for column in COLUMNS] for each in found], NUMBERS)


def _configure_account(parser: ArgumentParser) -> None:
    parser.add_argument("account", metavar="NAME", help="the account's name")
    parser.add_argument("--ledger", default="escrow", metavar="NAME", help="the ledger's name (default: escrow)")
    parser.add_argument("--last", type=count, metavar="N", help="show only the latest N transactions (default: all)")
    add_link(parser)


async def _account(arguments: Namespace) -> None:
    from agentbus.market.escrow._statement import read_statement

    async with a_node(arguments) as node:
        found = await read_statement(node, arguments.ledger, arguments.account, arguments.last)
    if arguments.json:
        output.record(asdict(found))
        return
    rows = [
        [
            f"{datetime.fromtimestamp(line.at_s, UTC):%Y-%m-%dT%H:%M:%SZ}",
            line.transaction,
            line.kind,
            line.counterparty,
            f"{line.amount:+}",
            str(line.balance),
        ]
        for line in found.statement
    ]
    output.table(("TIME", "TRANSACTION", "KIND", "COUNTERPARTY", "AMOUNT", "BALANCE"), rows, ("AMOUNT", "BALANCE"))
    held = f", and {found.held} more in open holds" if found.held else ""
    output.line(f"account {found.account} of {found.owner} has a balance of {found.balance} ticks{held}")


ACTS = {
    "ls": Subcommand(summary="list the behaviors that have a price", configure=_configure_ls, execute=blocking(ls)),
    "account": Subcommand("show an account's balance and statement", _configure_account, blocking(_account)),
}

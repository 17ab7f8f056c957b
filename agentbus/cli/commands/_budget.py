"""Show the spending on language models, and release the reservations of killed processes.

A node reserves part of a budget before each model call. 'ls' shows the spent and reserved amounts of each agent, team,
session and turn.

The reservation of a killed process is charged in full, about 30 s after the budget is next used. 'free' releases or
refunds such reservations, so that the process's last calls are not charged. With identities, 'free' needs an identity
that is enrolled for the budget's owner.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections import Counter
from typing import TYPE_CHECKING, Any

from agentbus._support._subjects import check_name

from .. import _output as output
from .._broker_connection import a_node
from .._common_options import Subcommand, add_link, add_subcommands, blocking

if TYPE_CHECKING:  # These need an extra, so the functions import them when they run.
    from agentbus.conversations.budgets import BudgetInfo
    from agentbus.conversations.budgets._model import Unit

COLUMNS = ("BUDGET", "OWNER", "PER", "FOR", "LIMIT", "SPENT", "RESERVED", "UNIT", "BY")
NUMBERS = ("LIMIT", "SPENT", "RESERVED")


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, ACTS)


def execute(arguments: Namespace) -> int:
    return ACTS[arguments.act].execute(arguments)


def _ls_words(parser: ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", default="*", metavar="BUDGET", help="show only the budgets with this name")
    add_link(parser)


def _free_words(parser: ArgumentParser) -> None:
    parser.add_argument("name", metavar="BUDGET", help="the name of the budget")
    add_link(parser)


async def ls(arguments: Namespace) -> None:
    """Print one line for each account."""
    from agentbus.conversations import budgets

    name = arguments.name if arguments.name == "*" else check_name(arguments.name, "budget")
    async with a_node(arguments) as node:
        found = await budgets.list_budgets(node, name)
    accounts = [_as_json(info) for info in found]
    if arguments.json:
        for each in accounts:
            output.record(each)
        return
    rows = [[*(str(each[column.lower()]) for column in COLUMNS[:-1]), ", ".join(each["by"])] for each in accounts]
    output.table(COLUMNS, rows, NUMBERS)


async def free(arguments: Namespace) -> None:
    """Release the reservations of ended processes, and print one line for each."""
    from agentbus.conversations import budgets
    from agentbus.conversations.budgets._model import amount

    async with a_node(arguments) as node:
        freed = await budgets.free(node, check_name(arguments.name, "budget"))
    for info, hold in freed:
        unit: Unit = info.account.unit
        fields = {"budget": info.name, "owner": info.owner, "for": info.account.scope, "node": hold.node}
        if arguments.json:
            output.record({**fields, "freed": amount(hold.reserved, unit), "unit": unit})
        else:
            output.line(f"{amount(hold.reserved, unit)} {unit} of node {hold.node} freed, for {info.owner}")
    if not freed:
        output.note(f"no ended process has reserved anything of the budget {arguments.name!r}")


def _as_json(info: BudgetInfo) -> dict[str, Any]:
    from agentbus.conversations.budgets._model import amount

    account = info.account
    limit, spent, reserved = (amount(a, account.unit) for a in (account.limit, account.spent, account.reserved))
    held = Counter[str]()
    for hold in account.holds:
        held[hold.node] += hold.reserved
    return {
        "budget": info.name,
        "owner": info.owner,
        "per": info.per,
        "for": account.scope,
        "limit": limit,
        "spent": spent,
        "reserved": reserved,
        "unit": account.unit,
        "by": {node: amount(reserved, account.unit) for node, reserved in held.items()},
    }


ACTS = {
    "ls": Subcommand(
        summary="show the spent and reserved amounts of each budget", configure=_ls_words, execute=blocking(ls)
    ),
    "free": Subcommand(
        summary="release the reservations of killed processes", configure=_free_words, execute=blocking(free)
    ),
}

"""Budgets on a command line: see `agentbus.conversations.budgets`."""

from __future__ import annotations

from argparse import Namespace
from collections import Counter
from typing import Any

from agentbus._subjects import check_name
from agentbus.conversations import budgets
from agentbus.conversations.budgets._model import Unit, amount

from .. import _output as output
from .._temporary_node import a_node

COLUMNS = ("BUDGET", "OWNER", "PER", "FOR", "LIMIT", "SPENT", "RESERVED", "UNIT", "BY")
NUMBERS = ("LIMIT", "SPENT", "RESERVED")


async def ls(arguments: Namespace) -> None:
    """All accounts, a line each."""
    name = arguments.name if arguments.name == "*" else check_name(arguments.name, "budget")
    async with a_node(arguments) as node:
        found = await budgets.list_budgets(node, name)
    told = [_as_json(info) for info in found]
    if arguments.json:
        for each in told:
            output.record(each)
        return
    rows = [[*(str(each[column.lower()]) for column in COLUMNS[:-1]), ", ".join(each["by"])] for each in told]
    output.table(COLUMNS, rows, NUMBERS)


async def free(arguments: Namespace) -> None:
    """Frees what ended processes had reserved, a line each."""
    async with a_node(arguments) as node:
        freed = await budgets.free(node, check_name(arguments.name, "budget"))
    for info, hold in freed:
        unit: Unit = info.account.unit
        told = {"budget": info.name, "owner": info.owner, "for": info.account.scope, "node": hold.node}
        if arguments.json:
            output.record({**told, "freed": amount(hold.reserved, unit), "unit": unit})
        else:
            output.line(f"{amount(hold.reserved, unit)} {unit} of node {hold.node} freed, for {info.owner}")
    if not freed:
        output.note(f"no ended process has reserved anything of the budget {arguments.name!r}")


def _as_json(info: budgets.BudgetInfo) -> dict[str, Any]:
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

"""A program that asks the shop for the state of every order and account, and prints it as JSON."""

from __future__ import annotations

import asyncio
import json

from agentbus import Node
from agentbus.security import Identity

from . import records
from .audit import Statement
from .first_release import Balance, Lookup, Order, account_of

AT_ONCE = 32
TIMEOUT_S = 60.0


async def read_all[Reply: (Order, Balance)](
    node: Node, agent: str, keys: list[str], reply: type[Reply]
) -> dict[str, Reply]:
    replies: list[Reply] = []
    for start in range(0, len(keys), AT_ONCE):
        lookups = [Lookup(key=key) for key in keys[start : start + AT_ONCE]]
        replies += await asyncio.gather(*(node.request(each, reply, to=agent, timeout_s=TIMEOUT_S) for each in lookups))
    return dict(zip(keys, replies, strict=True))


async def read_statement() -> Statement:
    orders = [each["order"] for each in records.read()["order"]]
    accounts = [*dict.fromkeys(map(account_of, orders))]
    async with Node(identity=Identity.load("auditor.id")) as node:
        states = await read_all(node, "orders", orders, Order)
        return Statement(
            orders={key: [each.cents, each.payments, each.invoices, each.refunds] for key, each in states.items()},
            accounts={key: each.cents for key, each in (await read_all(node, "accounts", accounts, Balance)).items()},
            books={key: each.cents for key, each in (await read_all(node, "books", accounts, Balance)).items()},
            dead_letters=len(await node.dead_letters.ls()),
        )


if __name__ == "__main__":
    print(json.dumps(asyncio.run(read_statement())))

"""A client program with the customers and the approver. After SIGTERM, it finishes the open orders.

The customers never repeat a call. With the argument ``events``, they only publish durable events, as the shop's
first release expects. With ``requests``, they also call the shop's agents and wait for the replies.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from contextlib import closing
from random import Random

from agentbus import Node

from ...refunds.approver import Approver
from . import records
from .calls import Calls
from .first_release import Balance, Lookup, Order, Paid, Placed, RefundWanted, account_of, ask_for_refund

ORDER_S = 2.0
REFUND_EVERY = 4
REJECT_EVERY = 7
HESITATE_EVERY = 3
HESITATION_S = 45.0
"""The approver takes this long for some refunds, so that their turns are still waiting during a deployment."""
PAGES = 8
"""The catalog pages that a visitor reads. They take about `ORDER_S`, so a plain request is almost always open."""
TIMEOUT_S = 120.0


class Manager(Approver):
    def __init__(self, stopping: asyncio.Event) -> None:
        super().__init__()
        self._stopping = stopping
        self._due_s: dict[str, float] = {}

    def decide(self, order: str, call_id: str) -> bool | None:
        if int(order) % HESITATE_EVERY == 0 and not self._stopping.is_set():
            due_s = self._due_s.setdefault(order, time.monotonic() + HESITATION_S)
            if time.monotonic() < due_s:
                return None
        approved = int(order) % REJECT_EVERY != 0
        records.append("decision", order=order, key=call_id, approved=approved)
        return approved


def new_order(number: int) -> tuple[Placed, bool]:
    """Record an order. Return its message, and whether the customer will ask for a refund."""
    placed = Placed(order=str(number), cents=Random(number).randrange(100, 100_000))
    wants_refund = number % REFUND_EVERY == 0
    records.append("order", order=placed.order, cents=placed.cents, wants_refund=wants_refund)
    return placed, wants_refund


async def buy_with_events(node: Node, calls: Calls, number: int) -> None:
    placed, wants_refund = new_order(number)
    await calls.once("order", node.publish(placed, durable=True, timeout_s=TIMEOUT_S))
    await calls.once("payment", node.publish(Paid(order=placed.order), durable=True, timeout_s=TIMEOUT_S))
    if wants_refund:  # The agent `Support` records the end of this order.
        await calls.once("refund", node.publish(RefundWanted(order=placed.order), durable=True, timeout_s=TIMEOUT_S))
    else:
        records.append("finished", order=placed.order, answer="")


async def buy_with_requests(node: Node, calls: Calls, number: int) -> None:
    placed, wants_refund = new_order(number)
    order = placed.order
    await calls.once("order", node.request(placed, Order, to="orders", id=order, timeout_s=TIMEOUT_S))
    await calls.once("payment", node.publish(Paid(order=order), durable=True, timeout_s=TIMEOUT_S))
    answer = await calls.once("refund", ask_for_refund(node, order)) if wants_refund else None
    records.append("finished", order=order, answer=answer or "")


async def browse(node: Node, calls: Calls, number: int) -> None:
    """Send requests without an id to an ordinary agent, a singleton and an entity."""
    lookup = Lookup(key=account_of(str(number)))
    for agent in ["catalog"] * PAGES + ["books", "accounts"]:
        await calls.once(agent, node.request(lookup, Balance, to=agent, timeout_s=TIMEOUT_S))


VISITS = {"events": [buy_with_events], "requests": [buy_with_requests, browse]}


async def main(mode: str) -> None:
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    number = len(records.read()["order"])
    async with Node(name="web") as node, asyncio.TaskGroup() as staff:
        manager = staff.create_task(Manager(stopping).run(node))
        print("node started", flush=True)
        with closing(Calls()) as calls:
            async with asyncio.TaskGroup() as visits:
                while not stopping.is_set():
                    for visit in VISITS[mode]:
                        visits.create_task(visit(node, calls, number))
                    number += 1
                    await asyncio.sleep(ORDER_S)
        manager.cancel()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))

"""Customers who order and pay, and who keep their own record of each purchase."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass

from agentbus import Node

from .agents import PAY_WITHIN_S, Paid, Placed

CUSTOMERS = [f"customer-{number}" for number in range(20)]
PAUSE_S = 0.1
DELAYS_S = (0.0, 1.0, 2.0, PAY_WITHIN_S + 1, None)
"""The times that customers take to pay, in turn. None means never."""


@dataclass(frozen=True, slots=True)
class Purchase:
    """A customer's record. `in_time` is None if the payment was too close to the deadline for the customer to know."""

    order: str
    customer: str
    cents: int
    in_time: bool | None


async def buy(node: Node, order: str, delay_s: float | None) -> Purchase:
    """Place an order, and pay after a delay."""
    customer, cents = random.choice(CUSTOMERS), random.randint(1000, 5000)
    started_s = asyncio.get_running_loop().time()
    await node.publish(Placed(order=order, km=random.randint(1, 25)), durable=True)
    if delay_s is None:
        return Purchase(order, customer, cents, in_time=False)
    await asyncio.sleep(delay_s)
    await node.publish(Paid(order=order, customer=customer, cents=cents), durable=True)
    if asyncio.get_running_loop().time() - started_s < PAY_WITHIN_S:
        return Purchase(order, customer, cents, in_time=True)
    return Purchase(order, customer, cents, in_time=False if delay_s > PAY_WITHIN_S else None)


async def keep_buying(node: Node, until: asyncio.Task[None]) -> list[Purchase]:
    """Place orders until a task ends, and return the customers' records."""
    purchases: list[asyncio.Task[Purchase]] = []
    async with asyncio.TaskGroup() as tasks:
        while not until.done():
            number = len(purchases)
            purchases.append(tasks.create_task(buy(node, f"order-{number}", DELAYS_S[number % len(DELAYS_S)])))
            await asyncio.sleep(PAUSE_S)
    return [purchase.result() for purchase in purchases]

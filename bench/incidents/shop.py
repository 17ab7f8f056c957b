"""The agents of the incidents."""

from __future__ import annotations

import asyncio
import os
import signal

from agentbus import Agent, Context, Message, on
from agentbus.storage import CheckpointedAgent


class Order(Message, package="incidents"):
    number: int
    note: str = ""


class Refund(Message, package="incidents"):
    number: int


class Billing(Agent):
    """Set `bug` or `delay_s` to cause an incident."""

    bug, delay_s, handled = False, 0.0, 0

    @on(Order, durable="billing")
    async def bill(self, order: Order, ctx: Context) -> None:
        if self.bug:
            raise LookupError(f"no tax rate for order {order.number}")
        await asyncio.sleep(self.delay_s)
        self.handled += 1

    @on(Refund, durable="refunds")
    async def refund(self, refund: Refund, ctx: Context) -> None:
        pass


class Greedy(Agent):
    """Is killed by its first order, as if it had run out of memory."""

    @on(Order, durable="reports", max_deliver=1000)
    async def report(self, order: Order, ctx: Context) -> None:
        await asyncio.sleep(0.5)
        os.kill(os.getpid(), signal.SIGKILL)


class Totals(CheckpointedAgent):
    singleton = True
    orders = 0

    def snapshot(self) -> bytes:
        return str(self.orders).encode()

    def restore(self, state: bytes) -> None:
        self.orders = int(state)

    @on(Order, durable="totals")
    async def count(self, order: Order, ctx: Context) -> None:
        self.orders += 1

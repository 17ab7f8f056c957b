"""A web shop of two singletons, which use only the public API and the default settings."""

from __future__ import annotations

import json

from agentbus import Context, Message, every, on, rpc
from agentbus.storage import CheckpointedAgent

PAYMENT_LIMIT_S = 12.0
CANCELLED = "order cancelled"
"""The log event that stands for the email to the customer."""


class Placed(Message, package="bench.shop"):
    order: int


class Paid(Message, package="bench.shop"):
    order: int
    cents: int = 0


class Confirmed(Message, package="bench.shop"):
    order: int
    cents: int


class Inspect(Message, package="bench.shop"):
    with_state: bool = False


class Holder(Message, package="bench.shop"):
    node: str
    token: int
    state: bytes


class Department(CheckpointedAgent):
    singleton = True

    def snapshot(self) -> bytes:
        raise NotImplementedError

    @rpc(Inspect, Holder, read_only=True)
    async def inspect(self, asked: Inspect, ctx: Context) -> Holder:
        return Holder(node=ctx.node, token=ctx.fencing_token or 0, state=self.snapshot() if asked.with_state else b"")


class Orders(Department):
    """Confirms each payment, and cancels each order that is not paid within the limit."""

    def __init__(self) -> None:
        self.due: dict[int, float] = {}
        self.paid: list[int] = []
        self.cancelled: list[int] = []

    def snapshot(self) -> bytes:
        return json.dumps([list(self.due.items()), self.paid, self.cancelled]).encode()

    def restore(self, state: bytes) -> None:
        due, self.paid, self.cancelled = json.loads(state)
        self.due = dict(due)

    @on(Placed, durable="orders")
    async def place(self, placed: Placed, ctx: Context) -> None:
        assert ctx.delivery is not None
        self.due[placed.order] = ctx.delivery.stored_s + PAYMENT_LIMIT_S

    @on(Paid, durable="orders")
    async def pay(self, payment: Paid, ctx: Context) -> None:
        await ctx.publish(Confirmed(order=payment.order, cents=payment.cents), durable=True)
        if self.due.pop(payment.order, None) is not None:
            self.paid.append(payment.order)

    @every(0.1)
    async def cancel_unpaid(self, ctx: Context) -> None:
        now_s = ctx.clock()
        for order in [order for order, due_s in self.due.items() if due_s < now_s]:
            del self.due[order]
            self.cancelled.append(order)
            ctx.log.info(CANCELLED, order=order)


class Books(Department):
    """Records the order and the cents of each confirmation, and skips known message ids."""

    def __init__(self) -> None:
        self.entries: dict[str, list[int]] = {}

    def snapshot(self) -> bytes:
        return json.dumps(self.entries).encode()

    def restore(self, state: bytes) -> None:
        self.entries = json.loads(state)

    @on(Confirmed, durable="books")
    async def book(self, confirmed: Confirmed, ctx: Context) -> None:
        self.entries.setdefault(ctx.message_id, [confirmed.order, confirmed.cents])

"""Orders as a workflow, as an entity and as events, each of which fails until it is fixed."""

from __future__ import annotations

import asyncio

from agentbus import Agent, Backoff, Context, Message, Node, on, rpc
from agentbus.entities import Entity, EntityContext, reminder

from .shop import RESUME

SECRET = "card-4242"


class Purchase(Message, package="dashboard_orders"):
    order: str
    item: str = ""
    customer: int = 0


class Payment(Message, package="dashboard_orders"):
    order: str
    cents: int = 0


class Closed(Message, package="dashboard_orders"):
    order: str


class Nudge(Message, package="dashboard_orders"):
    text: str = ""


class Checkout(Agent):
    def __init__(self) -> None:
        self.fixed = False
        self.charges = 0
        self.shipped: list[str] = []

    @rpc(Purchase, Purchase, durable=True)
    async def sell(self, purchase: Purchase, ctx: Context) -> Purchase:
        await ctx.step("charge", self.charge)
        if purchase.item == "preorder":
            await ctx.sleep(900)
        if purchase.item == "endless":
            await ctx.step("pack", asyncio.Event().wait)
        await ctx.step("ship", self.ship, purchase.item)
        return purchase

    async def charge(self) -> str:
        self.charges += 1
        return SECRET

    async def ship(self, item: str) -> None:
        if item != "oars" and not self.fixed:
            raise KeyError(item)
        self.shipped.append(item)


class Accounts(Entity):
    state = Payment
    supervision = RESUME

    @on(Closed, key="order")
    async def close(self, closed: Closed, ctx: EntityContext[Payment]) -> None:
        ctx.delete()

    @on(Payment, key="order", max_deliver=1000, backoff=Backoff(first_s=0.1, max_s=0.5))
    async def pay(self, payment: Payment, ctx: EntityContext[Payment]) -> None:
        if payment.cents < 0:
            raise ValueError("the amount is negative")
        if payment.cents == 0:
            await asyncio.Event().wait()
        ctx.state.order = payment.order
        ctx.state.cents += payment.cents
        ctx.remind("nudge", Nudge(text="Please rate your order."), after_s=3600)

    @reminder(Nudge)
    async def nudge(self, nudge: Nudge, ctx: EntityContext[Payment]) -> None:
        ctx.delete()


class Mailer(Agent):
    supervision = RESUME

    def __init__(self) -> None:
        self.fixed = False
        self.sent: list[str] = []

    @on(Purchase, durable="confirmations", max_deliver=1)
    async def confirm(self, purchase: Purchase, ctx: Context) -> None:
        if not self.fixed:
            raise LookupError("the template is missing")
        self.sent.append(purchase.order)


async def sell(node: Node, order: str, item: str):
    return await node.submit(Checkout.sell, Purchase(order=order, item=item), to="checkout", id=order)


async def pay(node: Node, order: str, *amounts: int) -> None:
    for cents in amounts:
        await node.publish(Payment(order=order, cents=cents), durable=True)


async def confirm_orders(node: Node, count: int) -> None:
    for number in range(count):
        await node.publish(Purchase(order=f"B-{number:03}", item="oars", customer=70_000 + number), durable=True)

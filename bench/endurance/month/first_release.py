"""The shop's first release, which also runs with the last release of agentbus.

The handlers add to their state without checking for duplicates, so that the audit sees each repeated effect.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections import Counter
from collections.abc import AsyncIterator
from random import Random

import httpx

from agentbus import Agent, Context, Message, Node, competitive, every, lifespan, on, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.detection import Alarms, Incident
from agentbus.entities import Entity, EntityContext, reminder
from agentbus.storage import CheckpointedAgent

from ...refunds.approver import Approver
from ...refunds.shop import APPROVAL, IDEMPOTENT, WORK_S, confirmation, desk, scripted
from . import bank, records

CARRIERS = ("van", "north", "south")
ORDERS_PER_ACCOUNT = 5
INVOICE_AFTER_S = 5.0
REFUND_S = 500.0
"""The deadline of a refund, which covers its approval and an outage of the bank."""
READING_S = 0.2
SURGE = "surge"
"""While the run's folder has a file of this name, all sensors read twice their usual value."""


class Placed(Message, package="month"):
    order: str
    cents: int


class Paid(Message, package="month"):
    order: str


class RefundWanted(Message, package="month"):
    order: str


class Refunded(Message, package="month"):
    order: str


class InvoiceDue(Message, package="month"):
    pass


class Booking(Message, package="month"):
    order: str
    account: str
    cents: int


class Parcel(Message, package="month"):
    order: str


class Lookup(Message, package="month"):
    key: str


class Order(Message, package="month"):
    cents: int
    payments: int
    invoices: int
    refunds: int


class Balance(Message, package="month"):
    cents: int


def account_of(order: str) -> str:
    return str(int(order) // ORDERS_PER_ACCOUNT)


def shipping_cost(carrier: str, order: str) -> float:
    return Random(f"{carrier} {order}").uniform(5, 15)


async def ask_for_refund(caller: Node | Context, order: str) -> str:
    question = Ask(text=f"refund {order}", session=order)
    async with caller.stream(question, Part, to="assistant", id=order, timeout_s=REFUND_S) as parts:
        return "".join([part.text async for part in parts])


class Orders(Entity):
    state = Order

    @on(Placed, key="order")
    async def place(self, placed: Placed, ctx: EntityContext[Order]) -> None:
        ctx.state.cents += placed.cents

    @on(Paid, key="order")
    async def pay(self, paid: Paid, ctx: EntityContext[Order]) -> None:
        ctx.state.payments += 1
        ctx.remind("invoice", InvoiceDue(), after_s=INVOICE_AFTER_S)
        await self._book(ctx.state.cents, "sale", ctx)

    @reminder(InvoiceDue)
    async def invoice(self, due: InvoiceDue, ctx: EntityContext[Order]) -> None:
        ctx.state.invoices += 1

    @rpc(Refunded, Order, key="order")
    async def refund(self, refunded: Refunded, ctx: EntityContext[Order]) -> Order:
        ctx.state.refunds += 1
        await self._book(-ctx.state.cents, "refund", ctx)
        return ctx.state

    @rpc(Lookup, Order, key="key")
    async def read(self, lookup: Lookup, ctx: EntityContext[Order]) -> Order:
        return ctx.state

    async def _book(self, cents: int, topic: str, ctx: EntityContext[Order]) -> None:
        await ctx.publish(Booking(order=ctx.key, account=account_of(ctx.key), cents=cents), topic=topic, durable=True)


class Accounts(Entity):
    state = Balance

    @on(Booking, key="account")
    async def book(self, booking: Booking, ctx: EntityContext[Balance]) -> None:
        ctx.state.cents += booking.cents

    @rpc(Lookup, Balance, key="key")
    async def read(self, lookup: Lookup, ctx: EntityContext[Balance]) -> Balance:
        return ctx.state


class Books(CheckpointedAgent):
    singleton = True

    def __init__(self) -> None:
        self.cents = Counter[str]()

    def snapshot(self) -> bytes:
        return json.dumps(self.cents).encode()

    def restore(self, state: bytes) -> None:
        self.cents = Counter[str](json.loads(state))

    @on(Booking, durable="books")
    async def book(self, booking: Booking, ctx: Context) -> None:
        self.cents[booking.account] += booking.cents

    @rpc(Lookup, Balance)
    async def read(self, lookup: Lookup, ctx: Context) -> Balance:
        return Balance(cents=self.cents[lookup.key])


class Shipping(Agent):
    @on(Booking, topic="sale", durable="shipping")
    async def ship(self, booking: Booking, ctx: Context) -> None:
        deal = await ctx.negotiate(Parcel(order=booking.order), Parcel, patience_s=math.inf)
        records.append("shipment", order=booking.order, key=ctx.idempotency_key, price=deal.winners[0].payment)


class Carrier(Agent):
    def __init__(self, company: str) -> None:
        self._company = company

    @competitive(Parcel, Parcel)
    async def carry(self, parcel: Parcel, ctx: Context) -> Parcel:
        return parcel

    @carry.cost
    def cost(self, parcel: Parcel) -> float:
        return shipping_cost(self._company, parcel.order)


class BankClient(Agent):
    @lifespan
    async def connect(self, ctx: Context) -> AsyncIterator[None]:
        async with httpx.AsyncClient(base_url=bank.URL) as self.http:
            yield


class Billing(BankClient):
    @on(Booking, topic="sale", durable="billing")
    async def charge(self, booking: Booking, ctx: Context) -> None:
        await bank.post(self.http, "charge", booking.order, ctx.idempotency_key)


class Support(Agent):
    @on(RefundWanted, durable="support", concurrency=16)
    async def forward(self, wanted: RefundWanted, ctx: Context) -> None:
        records.append("finished", order=wanted.order, answer=await ask_for_refund(ctx, wanted.order))


class Assistant(BankClient):
    reads_history = True
    model = Model(scripted)

    @tool(approval=APPROVAL, annotations=IDEMPOTENT)
    async def refund(self, order: str, ctx: Context) -> str:
        """Refund an order to the customer's card."""
        await bank.post(self.http, "payout", order, ctx.idempotency_key)
        await ctx.request(Refunded(order=order), Order, to="orders")
        await asyncio.sleep(WORK_S)
        return confirmation(order)

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.refund]):
                yield part


class Sensor(Agent):
    @every(READING_S)
    async def measure(self, ctx: Context) -> None:
        level = 200 if (records.RUN_FOLDER / SURGE).exists() else 100
        alarms.observe("visitors", ctx.rng.gauss(level, 5))


class Pager(Agent):
    @on(Incident)
    async def page(self, incident: Incident, ctx: Context) -> None:
        records.append("incident", kind=incident.kind, state=incident.state, nodes=[*incident.nodes])


alarms = Alarms()
approvals = desk(Approver().pair.public)
van, north, south = map(Carrier, CARRIERS)

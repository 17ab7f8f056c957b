"""A payment that calls its bank in steps, as docs/guides/entities.md describes, is exact under faults."""

import asyncio

import pytest

from agentbus import Agent, Context, Message, on, rpc
from agentbus.entities import Entity, EntityContext, reminder
from agentbus.testing import Simulation, explore


class Ordered(Message, package="pay"):
    order: str
    cents: int


class PleaseConfirm(Message, package="pay"):
    order: str


class Confirmed(Message, package="pay"):
    order: str


class Capture(Message, package="pay"):
    pass


class TimedOut(Message, package="pay"):
    pass


class Release(Message, package="pay"):
    pass


class Status(Message, package="pay"):
    order: str


class Payment(Message, package="pay"):
    status: str
    hold: str


class Payments(Entity):
    state = Payment

    def __init__(self, bank: Bank) -> None:
        self.bank = bank

    @on(Ordered, key="order")  # step 1
    async def hold(self, ordered: Ordered, ctx: EntityContext[Payment]) -> None:
        if not ctx.state.status:
            ctx.state.hold = await self.bank.call("hold", ctx.key, cents=ordered.cents, key=ctx.idempotency_key)
            ctx.state.status = "held"
            await ctx.publish(PleaseConfirm(order=ctx.key), durable=True)
            ctx.remind("next", TimedOut(), after_s=5, from_now=True)

    @on(Confirmed, key="order")  # step 2
    async def confirm(self, confirmed: Confirmed, ctx: EntityContext[Payment]) -> None:
        if ctx.state.status == "held":  # otherwise, the answer is late or repeated
            ctx.state.status = "confirmed"
            ctx.remind("next", Capture(), after_s=0)  # replaces the timeout

    @reminder(Capture)  # step 3
    async def capture(self, capture: Capture, ctx: EntityContext[Payment]) -> None:
        await self.bank.call("capture", ctx.key, hold=ctx.state.hold, key=ctx.idempotency_key)
        ctx.state.status = "paid"

    @reminder(TimedOut)
    async def time_out(self, timed_out: TimedOut, ctx: EntityContext[Payment]) -> None:
        ctx.state.status = "expired"
        ctx.remind("next", Release(), after_s=0)

    @reminder(Release)  # the compensation for step 1
    async def release(self, release: Release, ctx: EntityContext[Payment]) -> None:
        await self.bank.call("release", ctx.key, hold=ctx.state.hold, key=ctx.idempotency_key)
        ctx.state.status = "released"

    @rpc(Status, Payment, key="order", read_only=True)
    async def status(self, ask: Status, ctx: EntityContext[Payment]) -> Payment:
        return ctx.state


class Bank:
    def __init__(self) -> None:
        self.calls: dict[str, tuple[str, str]] = {}

    async def call(self, action: str, order: str, *, key: str, **details: object) -> str:
        self.calls.setdefault(key, (order, action))  # a repeated key has no effect
        await asyncio.sleep(0.5)
        return f"{action}-{order}"


class Seller(Agent):
    @on(PleaseConfirm, durable="seller")
    async def confirm(self, ask: PleaseConfirm, ctx: Context) -> None:
        if ask.order != "sold-out":
            await ctx.publish(Confirmed(order=ask.order), durable=True)


async def payments(sim: Simulation) -> None:
    bank = Bank()
    web = await sim.node("web", agents=[Seller()])
    for name in ("a", "b"):
        await sim.node(name, agents=[Payments(bank)])
    for order in ("tea", "sold-out"):
        await web.publish(Ordered(order=order, cents=700), durable=True)
    async with sim.chaos("a", "b", settle_s=20):
        await sim.sleep(7)
    for order in ("tea", "sold-out"):
        status = (await web.request(Status(order=order), Payment, to="payments")).status
        actions = [action for its_order, action in bank.calls.values() if its_order == order]
        assert (status, actions) in [("paid", ["hold", "capture"]), ("released", ["hold", "release"])]
        assert order == "tea" or status == "released"


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("runs", [5, pytest.param(60, marks=pytest.mark.extended)])
def test_the_payment_captures_or_releases_each_hold_once(runs):
    explore(payments, runs=runs, seed=100)

"""When the `@on_final_failure` hook must start, must not start, and must end."""

import asyncio
from dataclasses import make_dataclass

import pytest

from agentbus import Agent, HandlerFailed, Refused, on, on_final_failure, rpc, stored_job
from agentbus.entities import Entity, reminder
from agentbus.entities._codec import EntityWorkSkipped, SkipEntityWork
from agentbus.errors import AgentBusError
from tests.entities.journal import simulated

from .test_final_failure import Ask, Order, Orders, Refunded, Shop, Status, fail, failed_turns


def shop(hook):
    class Hooked(Shop):
        @on_final_failure(Shop.sell)
        async def refund(self, failed, ctx):
            await hook(ctx)

    return {"shop": Hooked()}


@pytest.mark.parametrize("moment", ["attempt", "pause", "crash"])
@pytest.mark.parametrize("by_id", [False, True])
@simulated
async def test_cancellation_does_not_interrupt_a_hook(sim, moment, by_id):
    calls, refunds = [], []

    async def hook(ctx):
        calls.append(ctx.idempotency_key)
        if moment == "pause" and len(calls) < 3:
            raise ConnectionError("the bank is down")
        await asyncio.sleep(5)
        refunds.append(ctx.idempotency_key)

    await sim.node("host", agents=shop(hook))
    client = await sim.node("client")
    turn = await client.submit(Shop.sell, Order(id="A"), to="shop", id="A")
    await sim.until(lambda: calls)
    if moment == "crash":
        sim.crash("host")
        await sim.restart("host")
    with pytest.raises(Refused, match="hook has started"):
        await (client.cancel("A") if by_id else turn.cancel())
    with pytest.raises(HandlerFailed, match="no stock"):
        await turn.result()
    await sim.sleep(1)
    [failed] = await failed_turns(client)
    assert "ValueError: no stock. Its @on_final_failure hook" in failed.error
    assert refunds == calls[:1]


@pytest.mark.parametrize("order", ["now", "later"])
@simulated
async def test_skipping_does_not_interrupt_the_hook_of_a_key(sim, order):
    node = await sim.node("host", agents=[Orders(lambda _: asyncio.sleep(60))])
    await node.publish(Order(id=order), durable=True)
    await sim.sleep(20)
    with pytest.raises(Refused, match="hook is running"):
        await node.request(SkipEntityWork(key=order), EntityWorkSkipped, to="orders")
    await sim.sleep(60)
    assert (await node.request(Ask(id=order), Status, to="orders")).failures == 1


@pytest.mark.parametrize(
    ("failures", "expected"), [(0, ("done", 0, "")), (2, ("done", 2, "")), (5, ("failed", 5, "ValueError: no stock"))]
)
@simulated
async def test_timeline_shows_the_hook(sim, failures, expected):
    calls, seen = [], []

    async def hook(_):
        calls.append(sim.now())
        seen.append((await turn.timeline()).entries[-1])
        if len(calls) <= failures:
            await fail()

    turn = await (await sim.node("client")).submit(Shop.sell, Order(id="A"), to="shop", id="A")
    await sim.node("host", agents=shop(hook))
    with pytest.raises(HandlerFailed):
        await turn.result()
    *_, entry, end = (await turn.timeline()).entries
    assert (seen[0].kind, seen[0].status) == ("hook", "running")
    assert (entry.kind, end.kind, entry.node) == ("hook", "end", "host")
    assert (entry.status, entry.attempts, entry.error) == expected


def release(refunds, step="charge", cents=1, field="cents"):
    receipt = make_dataclass("Receipt", [(field, int)], module=__name__)

    async def charge(amount):
        return receipt(amount)

    charge.__annotations__ = {"return": receipt}

    class Release(Agent):
        @rpc(Order, Status, durable=True)
        async def sell(self, order, ctx):
            await ctx.step(step, charge, cents)
            await ctx.sleep(100)
            return Status()

        @on_final_failure(sell)
        async def refund(self, failed, ctx):
            refunds.append(ctx.idempotency_key)

    return Release


@pytest.mark.parametrize("change", [{"step": "pay"}, {"cents": 2}, {"field": "euros"}], ids=str)
@simulated
async def test_turn_that_a_release_has_stopped_is_not_refunded_and_continues_after_a_rollback(sim, change):
    refunds = []
    client = await sim.node("client")
    await sim.node("old", agents={"shop": release(refunds)()})
    turn = await client.submit(release(refunds).sell, Order(id="A"), to="shop", id="A")
    await sim.sleep(10)
    await sim.stop("old")
    await sim.node("new", agents={"shop": release(refunds, **change)()})
    with pytest.raises(AgentBusError):
        await turn.result()
    await sim.stop("new")
    await sim.restart("old")
    await turn.retry()
    assert (await turn.result(), refunds) == (Status(), [])


@pytest.mark.parametrize("is_inherited", [False, True])
@simulated
async def test_stored_job_has_a_hook(sim, is_inherited):
    calls = []

    async def note(self, failed, ctx):
        calls.append((failed.id, failed.message, type(failed.error)))

    class Office(Agent):
        other = stored_job(Status, Status)
        deliver = stored_job(Order, Status, deadline_s=5)
        if not is_inherited:
            gave_up = on_final_failure(deliver)(note)

    class Branch(Office):
        if is_inherited:
            gave_up = on_final_failure(Office.deliver)(note)

    node = await sim.node("host", agents=[Branch()])
    job = await node.submit(Branch.deliver, Order(id="A"), to="branch", id="A")
    with pytest.raises(AgentBusError) as raised:
        await job.result()
    assert calls == [("A", Order(id="A"), type(raised.value))]


class Carrier(Agent):
    @rpc(Refunded, Status, durable=True)
    async def book(self, booking, ctx):
        return Status()


class Differing:
    """The work of its subclasses makes another call in each attempt."""

    def __init__(self):
        self.attempts = 0
        self.refunds = []

    async def book(self, ctx):
        self.attempts += 1
        await ctx.request(Carrier.book, Refunded(id="A"), to=f"carrier{min(self.attempts, 2)}")
        raise ConnectionError("the warehouse is down")


class Events(Differing, Agent):
    @on(Order, durable="ship")
    async def ship(self, order, ctx):
        await self.book(ctx)

    @on_final_failure(ship)
    async def refund(self, failed, ctx):
        self.refunds.append(ctx.idempotency_key)


class Keys(Differing, Entity):
    state = Status

    @on(Order, key="id")
    async def ship(self, order, ctx):
        if order.id == "later":
            ctx.remind("ship", order, after_s=1)
        else:
            await self.book(ctx)

    @reminder(Order)
    async def ship_later(self, order, ctx):
        await self.book(ctx)

    @on_final_failure(ship)
    @on_final_failure(ship_later)
    async def refund(self, failed, ctx):
        self.refunds.append(ctx.idempotency_key)


@pytest.mark.parametrize(("kind", "order"), [(Events, "now"), (Keys, "now"), (Keys, "later")])
@simulated
async def test_event_whose_retry_differs_is_listed_without_its_hook(sim, kind, order):
    node = await sim.node(
        "host", agents={"shipping": (shipping := kind()), "carrier1": Carrier(), "carrier2": Carrier()}
    )
    await node.publish(Order(id=order), durable=True)
    await sim.sleep(30)
    [letter] = await node.dead_letters.ls()
    assert ("CannotRepeat" in letter.reason, shipping.refunds) == (True, [])

"""`ctx.submit` takes effect once, however its handler is repeated."""

import asyncio

import pytest

from agentbus import Agent, Message, Refused, on, rpc
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._parked_turns import read_wait
from agentbus.entities import Entity
from agentbus.errors import HandlerFailed, TurnCancelled
from agentbus.storage.turns import TurnNotFound
from agentbus.testing import Simulation, explore
from tests.entities.journal import simulated

from .test_middleware import Order, shop
from .test_submitting import BOAT, counting_shop, flaky_shop, handle, host, status, submit


class Placed(Message, package="submitting"):
    customer: str
    text: str


class Count(Message, package="submitting"):
    orders: int


def customers(kind, *, chooses_id=True, errors=()):
    errors = list(errors)

    class Customers(Entity):
        state = Count

        @rpc(Placed, Order, key="customer")
        async def place(self, placed, ctx):
            ctx.state.orders += 1
            turn = await submit(ctx, kind, Order(text=placed.text), "7" if chooses_id else None)
            if errors:
                raise errors.pop()
            return Order(text=f"{ctx.state.orders} {turn.id}")

    return Customers()


async def place(node, text="boat", customer="ann"):
    placed = Placed(customer=customer, text=text)
    return (await node.request(placed, Order, to="customers", timeout_s=60)).text.split()


@pytest.mark.parametrize("chooses_id", [False, True])
@pytest.mark.parametrize("signed", [False, True])
def test_entity_submits_when_its_transaction_commits(chooses_id, signed):
    async def scenario(sim):
        kind = counting_shop(charges := [])
        await host(sim, kind)
        web = await sim.node("web")
        await sim.node("b", agents=[customers(kind, chooses_id=chooses_id, errors=[Refused("no credit")])])
        sim.link(delay_s=(0.01, 0.01))
        with pytest.raises(Refused):
            await place(web)
        await sim.sleep(30)
        with pytest.raises(TurnNotFound):
            await handle(web, kind).state()
        count, turn = await place(web)
        assert (await handle(web, kind, turn).result()).text == "sold"
        assert (count, charges) == ("1", ["boat"])

    Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize("is_hosted", [False, True])
@simulated
async def test_entity_joins_an_equal_request_and_is_refused_for_other_content(sim, is_hosted):
    kind = counting_shop(charges := [])
    web = await sim.node("web", agents=[customers(kind)])
    if is_hosted:
        await host(sim, kind)
    await asyncio.gather(place(web), place(web, customer="bert"))
    await sim.sleep(1)
    with pytest.raises(Refused, match="another request"):
        await place(web, "car")
    assert await place(web) == ["2", "7"]
    await host(sim, kind, "b")
    await sim.sleep(60)
    assert charges == ["boat"]


@simulated
async def test_request_that_loses_a_race_between_entities_is_not_dropped_silently(sim):
    kind = counting_shop(charges := [])
    web = await sim.node("web", agents=[customers(kind)])
    sim.link(delay_s=(0.01, 0.01))
    await asyncio.gather(place(web), place(web, "car", "bert"))
    await host(sim, kind)
    await sim.sleep(120)
    assert len(charges) == 1
    assert sum((await web.bus.transport.subjects("agentbus_default_dead", ">")).values()) == 1


@pytest.mark.parametrize("changes", [False, True])
@simulated
async def test_retried_handler_submits_once_and_stops_if_its_request_differs(sim, changes):
    kind = counting_shop(charges := [])

    class Intake(Agent):
        @on(Placed, durable="intake")
        async def take(self, placed, ctx):
            for _ in range(2):
                await submit(ctx, kind, Order(text=f"boat {ctx.delivery.attempt * changes}"), None)
            if ctx.delivery.attempt == 1:
                raise ValueError("bug")

    web = await sim.node("web", agents={"shop": kind(), "intake": Intake()})
    await web.publish(Placed(), durable=True)
    await sim.sleep(120)
    assert charges == [f"boat {int(changes)}"] * 2
    assert sum((await web.bus.transport.subjects("agentbus_default_dead", ">")).values()) == changes


def parent_of(kind, runs, chosen="7"):
    async def body(order, ctx):
        runs.append(ctx.message_id)
        child = await submit(ctx, kind, order, chosen)
        return f"{(await child.result()).text} by a child"

    return shop(body, concurrency=1)


@pytest.mark.parametrize("chosen", [None, "7"])
@pytest.mark.parametrize("signed", [False, True])
def test_turn_is_parked_until_its_child_ends(chosen, signed):
    async def scenario(sim):
        kind = counting_shop(charges := [], seconds=600)
        parent = parent_of(kind, runs := [], chosen)
        await host(sim, kind)
        web = await sim.node("web", agents={"office": parent()})
        turn = await web.submit(parent.sell, BOAT, to="office", id="p")
        await sim.sleep(300)
        assert (await read_wait(await web.bus.shared(JournalStore).bucket(), "office", runs[0])).address
        assert (await turn.result()).text == "sold by a child"
        assert sim.now() < 602
        assert (charges, len(runs)) == (["boat"], 2)

    Simulation(signed=signed).run(scenario)


@simulated
async def test_parent_is_woken_even_if_its_agent_was_down_when_the_child_ended(sim):
    kind = counting_shop([], seconds=100)
    parent = parent_of(kind, [])
    web = await host(sim, kind)
    await sim.node("b", agents={"office": parent()})
    turn = await web.submit(parent.sell, BOAT, to="office", id="p")
    await sim.sleep(10)
    sim.crash("b")
    await sim.sleep(200)
    await sim.node("c", agents={"office": parent()})
    await turn.result()
    assert sim.now() < 215


@pytest.mark.parametrize("is_race", [False, True])
@pytest.mark.parametrize("signed", [False, True])
def test_parent_is_woken_by_a_turn_that_a_request_has_started(is_race, signed):
    async def scenario(sim):
        async def body(order, ctx):
            runs.append(ctx.message_id)
            if not started.is_set():
                started.set()
                await asyncio.sleep(0 if is_race else 1)
            return (await (await submit(ctx, kind, order, "7")).result()).text

        runs, started = [], asyncio.Event()
        kind, parent = counting_shop(charges := [], seconds=100), shop(body, concurrency=1)
        web = await sim.node("web", agents={"shop": kind(), "office": parent()})
        began_s = sim.now()
        turn = await web.submit(parent.sell, BOAT, to="office")
        await started.wait()
        assert (await web.request(kind.sell, BOAT, to="shop", id="7", timeout_s=600)).text == "sold"
        await turn.result()
        assert sim.now() - began_s < 102
        assert (charges, len(runs)) == (["boat"], 2)

    Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize("is_queued", [False, True])
@simulated
async def test_parent_is_woken_when_a_turn_that_a_request_has_started_is_cancelled(sim, is_queued):
    async def body(order, ctx):
        await asyncio.sleep(5000)

    kind = shop(body, concurrency=1)
    parent = parent_of(kind, [])
    web = await sim.node("web", agents={"shop": kind(), "office": parent()})
    if is_queued:
        await submit(web, kind, BOAT, "first")
    request = asyncio.create_task(web.request(kind.sell, BOAT, to="shop", id="7", timeout_s=600))
    await sim.sleep(1)
    turn = await web.submit(parent.sell, BOAT, to="office")
    await sim.sleep(99)
    await handle(web, kind).cancel()
    for each in turn.result(), request:
        with pytest.raises(TurnCancelled):
            await each
    assert sim.now() < 103


@simulated
async def test_parent_gets_the_error_of_its_child_and_continues_after_both_are_retried(sim):
    kind = flaky_shop(charges := [], broken := [True])
    parent = parent_of(kind, [])
    web = await sim.node("web", agents={"shop": kind(), "office": parent()})
    turn = await web.submit(parent.sell, BOAT, to="office", id="p")
    with pytest.raises(HandlerFailed, match="ZeroDivisionError"):
        await turn.result()
    broken.clear()
    await handle(web, kind).retry()
    await turn.retry()
    assert ((await turn.result()).text, charges) == ("sold by a child", ["boat"])


@simulated
async def test_parent_is_woken_when_its_child_is_cancelled(sim):
    kind = counting_shop([], seconds=5000)
    parent = parent_of(kind, [])
    web = await sim.node("web", agents={"shop": kind(), "office": parent()})
    turn = await web.submit(parent.sell, BOAT, to="office")
    await sim.sleep(100)
    await handle(web, kind).cancel()
    with pytest.raises(TurnCancelled):
        await turn.result()
    assert sim.now() < 102


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("signed", [False, True])
def test_parent_and_child_run_once_under_any_fault(signed):
    async def scenario(sim):
        keys = set()

        async def body(order, ctx):
            await ctx.step("charge", lambda: keys.add((order.text, ctx.idempotency_key)))
            await ctx.sleep(2)

        kind = shop(body)
        parent = parent_of(kind, [], None)
        for name in "ab":
            await sim.node(name, agents={"shop": kind(), "office": parent()})
        web = await sim.node("web")
        async with sim.chaos("a", "b", settle_s=120):
            turns = [await web.submit(parent.sell, Order(text=text), to="office", id=text) for text in "xy"]
            await sim.sleep(5)
        assert [await status(turn) for turn in turns] == ["completed"] * 2
        assert sorted(text for text, _ in keys) == ["x", "y"]

    explore(scenario, runs=15, signed=signed)


@simulated
async def test_child_is_not_retried_after_its_parent_has_compensated(sim):
    kind = flaky_shop([], broken := [True])

    async def body(order, ctx):
        try:
            await (await submit(ctx, kind)).result()
        except HandlerFailed:
            return await ctx.step("refund", str, "refunded")

    parent = shop(body)
    web = await sim.node("web", agents={"shop": kind(), "office": parent()})
    assert (await (await web.submit(parent.sell, BOAT, to="office")).result()).text == "refunded"
    broken.clear()
    for _ in range(2):  # The key of a mere wait would have expired by the second time.
        with pytest.raises(Refused, match="may have compensated"):
            await handle(web, kind).retry()
        await sim.skip(7200)

"""`submit` stores the request of a turn, and a handle reads and controls that turn from any process."""

import asyncio

import pytest

from agentbus import Agent, NoResponders, Refused, rpc
from agentbus._turns._handle import named_handle
from agentbus.errors import ConfigurationError, DefinitionError, HandlerFailed, SubjectError, TurnCancelled
from agentbus.storage.turns import TurnHandle, TurnNotFound
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .test_middleware import Order, charge_and_sleep, failed_turns, shop, signing
from .test_refused_callers import allowing

BOAT = Order(text="boat")
DAY_S = 86400


def counting_shop(charges, *middleware, seconds=0, **options):
    return shop(charge_and_sleep(charges, seconds), *middleware, **options)


async def host(sim, kind, name="a"):
    return await sim.node(name, agents={"shop": kind()})


def submit(node, kind, order=BOAT, id="7"):  # noqa: A002
    return node.submit(kind.sell, order, to="shop", id=id)


def handle(node, kind, id="7"):  # noqa: A002
    return node.turn(kind.sell, to="shop", id=id)


async def status(turn):
    return (await turn.state()).status


@pytest.mark.parametrize("identities", [False, True])
def test_request_is_stored_without_a_host_and_any_process_gets_the_result(identities):
    async def scenario(sim):
        kind = counting_shop(charges := [], seconds=120)
        turn = await submit(await sim.node("web"), kind)
        assert isinstance(turn, TurnHandle)
        assert (turn.id, await status(turn)) == ("7", "waiting")
        sim.crash("web")
        turn = handle(await sim.node("other"), kind)
        result = asyncio.create_task(turn.result())
        await sim.sleep(600)
        await host(sim, kind)
        await sim.sleep(60)
        assert await status(turn) == "running"
        sim.crash("a")
        await host(sim, kind, "b")
        assert (await result).text == "sold"
        assert (await status(turn), charges) == ("completed", ["boat"])

    Simulation(signed=identities).run(scenario)


@pytest.mark.parametrize("is_hosted", [False, True])
@simulated
async def test_equal_requests_join_and_other_content_is_refused(sim, is_hosted):
    kind = counting_shop(charges := [])
    nodes = [await sim.node(name) for name in ("one", "two")]
    if is_hosted:
        await host(sim, kind)
    await asyncio.gather(*(submit(node, kind) for node in nodes))
    await sim.sleep(1)
    turn = await submit(nodes[1], kind)
    for other in (Order(text="car"), Order()):
        with pytest.raises(Refused, match=r"turn '7' of shop\.sell was started with another request"):
            await submit(nodes[0], kind, other)
    await host(sim, kind, "b")
    assert (await turn.result()).text == "sold"
    await sim.sleep(60)
    assert len(charges) == 1


@pytest.mark.parametrize("first", ["submit", "request", "both"])
@simulated
async def test_request_and_submit_with_one_id_share_a_turn(sim, first):
    kind = counting_shop(charges := [], seconds=5)
    web = await host(sim, kind)

    def request(order=BOAT):
        return web.request(kind.sell, order, to="shop", id="7", timeout_s=60)

    if first == "both":
        await asyncio.gather(submit(web, kind), request())
    await (request() if first == "request" else submit(web, kind))
    await sim.sleep(1)
    for send in (request, lambda order: submit(web, kind, order)):
        with pytest.raises(Refused):
            await send(Order(text="car"))
    assert (await request()).text == (await (await submit(web, kind)).result()).text == "sold"
    await sim.sleep(60)
    assert charges == ["boat"]


@simulated
async def test_submit_without_an_id_starts_a_new_turn_each_time(sim):
    kind = counting_shop(charges := [])
    web = await host(sim, kind)
    turns = [await submit(web, kind, id=None) for _ in range(2)]
    for turn in turns:
        await handle(web, kind, turn.id).result()
    assert charges == ["boat", "boat"]


def flaky_shop(charges, broken):
    async def body(order, ctx):
        await ctx.step("charge", lambda: charges.append(order.text))
        await ctx.step("ship", lambda: 1 // (not broken))

    return shop(body)


@pytest.mark.parametrize("way", ["retry", "request"])
@pytest.mark.parametrize("identities", [False, True])
def test_only_a_retry_or_a_request_reopens_a_failed_turn(way, identities):
    async def scenario(sim):
        kind = flaky_shop(charges := [], broken := [True])
        web = await host(sim, kind)  # With identities, a host is no operator.
        turn = await submit(web, kind)
        with pytest.raises(HandlerFailed, match="ZeroDivisionError"):
            await turn.result()
        broken.clear()
        await submit(web, kind)
        await sim.sleep(60)
        assert await status(turn) == "failed"
        await (turn.retry() if way == "retry" else web.request(kind.sell, BOAT, to="shop", id="7"))
        assert (await turn.result()).text == "sold"
        assert (charges, await failed_turns(web)) == (["boat"], [])
        with pytest.raises(Refused, match="is completed"):
            await turn.retry()

    Simulation(signed=identities).run(scenario)


@simulated
async def test_failure_without_an_effect_is_listed_because_no_caller_waits(sim):
    async def body(order, ctx):
        raise ValueError("bug")

    web = await host(sim, kind := shop(body))
    await submit(web, kind)
    await sim.sleep(1)
    assert [each.error for each in await failed_turns(web)] == ["ValueError: bug"]


@pytest.mark.parametrize("is_queued", [False, True])
@simulated
async def test_cancelled_turn_takes_no_further_step(sim, is_queued):
    charges = []

    async def body(order, ctx):
        await ctx.step("wait", asyncio.sleep, 30)
        await ctx.step("charge", lambda: charges.append(order.text))

    web = await sim.node("web")
    kind = shop(body, concurrency=1)
    if is_queued:
        await submit(web, kind, Order(text="car"), id="6")
    turn = await submit(web, kind)
    with pytest.raises(NoResponders):
        await turn.cancel()
    await host(sim, kind)
    await sim.sleep(1)
    await turn.cancel()
    assert await status(turn) == "cancelled"
    await sim.sleep(120)
    with pytest.raises(TurnCancelled):
        await turn.result()
    assert charges == ["car"] * is_queued


@simulated
async def test_streaming_turn_is_followed_and_joined(sim):
    class Shop(Agent):
        @rpc(Order, Order, durable=True, join=lambda parts: Order(text=" ".join(each.text for each in parts)))
        async def sell(self, order, ctx):
            for word in ("one", "two", "three"):
                yield Order(text=word)

    web = await host(sim, Shop)
    turn = await submit(web, Shop)
    async with turn.follow(after=1) as answer:
        assert [part.text async for part in answer] == ["two", "three"]
    assert (await turn.result()).text == "one two three"
    assert len((await named_handle(web, "shop", "sell", "7").state()).parts) == 3


@simulated
async def test_unknown_id_raises_in_each_method(sim):
    web = await host(sim, kind := counting_shop([]))
    await submit(web, kind)
    for turn in (handle(web, kind, "8"), web.turn(kind.sell, to="other", id="7"), named_handle(web, "shop", "x", "7")):
        for method in (turn.state, turn.result, turn.cancel, turn.retry):
            with pytest.raises(TurnNotFound, match=r"does not exist\. Check to= and id="):
                await method()


@simulated
async def test_wrong_arguments_are_refused_before_anything_is_stored(sim):
    web, kind = await sim.node("web"), counting_shop([])
    with pytest.raises(DefinitionError, match="durable=True"):
        await submit(web, shop(None, durable=False))
    with pytest.raises(DefinitionError, match=r"submit\(Agent\.method"):
        await web.submit(BOAT, Order, to="shop")
    with pytest.raises(DefinitionError, match=r"takes .*Order, not str"):
        await submit(web, kind, "boat")
    with pytest.raises(SubjectError, match='write to="shop"'):
        await web.submit(kind.sell, BOAT, to=kind)
    for wrong in ("", 7):
        with pytest.raises(ConfigurationError, match="not a valid id"):
            await submit(web, kind, id=wrong)


@simulated
async def test_middleware_wraps_the_turn_and_its_refusal_ends_it(sim):
    kind = counting_shop(charges := [], allowing(["web"]), signing)
    await host(sim, kind)
    web, other = await sim.node("web"), await sim.node("other")
    assert (await (await submit(web, kind)).result()).text == "sold, signed"
    for method in (handle(other, kind).result, handle(other, kind).state, (await submit(other, kind, id="8")).result):
        with pytest.raises(Refused, match="other may not order"):
            await method()
    assert charges == ["boat"]


@simulated
async def test_durable_function_supplies_the_id(sim):
    kind = counting_shop(charges := [], durable=lambda order: order.text)
    web = await host(sim, kind)
    turn = await submit(web, kind, id=None)
    await web.request(kind.sell, BOAT, to="shop")
    assert (turn.id, await status(turn)) == ("boat", "completed")
    with pytest.raises(Refused, match="computes the id 'boat'"):
        await (await submit(web, kind)).result()
    assert charges == ["boat"]


@simulated
async def test_lookup_by_an_id_that_two_agents_use_is_refused(sim):
    kind = counting_shop([])
    web = await sim.node("web", agents={"billing": kind(), "shipping": kind()})
    await (await web.submit(kind.sell, BOAT, to="billing", id="7")).result()
    assert (await web.turn_state("7", Order)).agent == "billing"
    await web.request(kind.sell, BOAT, to="shipping", id="7")
    for lookup in (web.turn_state("7", Order), web.cancel("7")):
        with pytest.raises(Refused, match="2 turns have the id '7', at 'billing', 'shipping'"):
            await lookup


@simulated
async def test_id_is_free_a_day_after_the_end(sim):
    kind = counting_shop(charges := [])
    web = await sim.node("web")
    await host(sim, kind)
    turn = await submit(web, kind)
    await sim.skip(DAY_S - 600)
    assert await status(turn) == "completed"
    await sim.skip(7200)
    await sim.sleep(600)
    with pytest.raises(TurnNotFound):
        await turn.state()
    await sim.stop("a")
    later = await submit(web, kind, Order(text="car"))
    await host(sim, kind, "b")
    await later.result()
    with pytest.raises(Refused, match="another request"):
        await turn.result()
    await sim.sleep(60)
    assert charges == ["boat", "car"]

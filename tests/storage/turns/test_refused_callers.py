"""A caller that middleware refuses neither starts a turn nor reaches the turn of another caller."""

import asyncio

import pytest

from agentbus import Agent, NoResponders, Refused
from agentbus._turns._caller_checks import LARGEST_REQUEST
from agentbus._turns._codec import JoinTurn, TurnAdmission, TurnJoined, TurnRecord
from agentbus._turns._journal_store import JournalStore
from agentbus.errors import TurnCancelled
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .test_middleware import Order, around, buy, charge_and_sleep, failed_turns, shop, start


def allowing(names, *, replies=False):
    @around
    async def check(handler, order, ctx):
        if ctx.sender in names:
            return await handler(order, ctx)
        if replies:
            return Order(text="denied")
        raise Refused(f"{ctx.sender} may not order")

    return check


async def follow(node, turn):
    async with node.follow(turn, Order) as chunks:
        return [chunk.text async for chunk in chunks]


async def turn_state(node, turn):
    return [chunk.text for chunk in (await node.turn_state(turn, Order)).parts]


async def join(node, turn):
    joined = await node.request(JoinTurn(id=turn, behavior="sell"), TurnJoined, to="shop")
    return [Order.FromString(joined.answer).text]


async def turn_of(node, text="", **options):
    async with node.stream(Order(text=text), Order, to="shop", timeout_s=600, **options) as chunks:
        await anext(chunks)
    return chunks.id


def guarded_shop(names, *, replies=False, **options):
    return shop(charge_and_sleep([], 0), allowing(names, replies=replies), **options)


@pytest.mark.parametrize("way", ["id", "no id", "chosen id"])
@simulated
async def test_refused_request_stores_nothing(sim, way):
    web = await start(sim, guarded_shop([], durable=way != "chosen id" or (lambda _: "7")))
    with pytest.raises(Refused):
        await buy(web, **{"id": "1"} if way == "id" else {})
    await sim.sleep(5)
    assert await (await web.bus.shared(JournalStore).bucket()).entries("shop.>") == ()
    assert await failed_turns(web) == []


@pytest.mark.parametrize("is_chosen", [False, True])
@simulated
async def test_refused_caller_gets_no_reply_by_repeating_an_id(sim, is_chosen):
    web = await start(sim, guarded_shop(["web"], durable=not is_chosen or (lambda _: "7")))
    assert await buy(web, id="1") == "sold"
    with pytest.raises(Refused):
        await buy(await sim.node("stranger"), id="1")


@simulated
async def test_chosen_id_comes_from_the_request_that_the_middleware_passes_on(sim):
    @around
    async def per_sender(handler, order, ctx):
        return await handler(Order(text=f"{ctx.sender}/{order.text}"), ctx)

    async def body(order, ctx):
        return order.text

    web = await start(sim, shop(body, per_sender, durable=lambda order: order.text))
    assert [await buy(web, "1"), await buy(await sim.node("other"), "1")] == ["web/1", "other/1"]


@pytest.mark.parametrize("read", [follow, turn_state, join])
@pytest.mark.parametrize("way", ["refusal", "own reply", "chosen id"])
@simulated
async def test_reader_must_pass_the_middleware(sim, read, way):
    durable = way != "chosen id" or (lambda _: "7")
    web = await start(sim, guarded_shop(["web", "web2"], replies=way == "own reply", durable=durable))
    turn = await turn_of(web)
    turn = "7" if way == "chosen id" and read is not join else turn
    assert await read(await sim.node("web2"), turn) == ["sold"]
    with pytest.raises(Refused):
        await read(await sim.node("stranger"), turn)


@simulated
async def test_requester_that_is_refused_later_cannot_follow(sim):
    names = ["web"]
    web = await start(sim, guarded_shop(names))
    turn = await turn_of(web)
    names.clear()
    with pytest.raises(Refused):
        await follow(web, turn)


@simulated
async def test_only_the_requester_can_follow_while_the_agent_is_down(sim):
    web = await start(sim, guarded_shop(["web", "web2"]))
    turn = await turn_of(web)
    await sim.stop("a")
    assert await follow(web, turn) == ["sold"]
    with pytest.raises(NoResponders):
        await follow(await sim.node("web2"), turn)


@simulated
async def test_only_the_requester_can_follow_a_large_request(sim):
    web = await start(sim, guarded_shop(["web", "web2"]))
    turn = await turn_of(web, "x" * LARGEST_REQUEST)
    assert await follow(web, turn) == ["sold"]
    with pytest.raises(Refused, match="over 256 KiB"):
        await follow(await sim.node("web2"), turn)


def test_admission_shares_no_field_number_with_the_record_to_which_it_is_appended():
    assert set(TurnAdmission.DESCRIPTOR.fields_by_number).isdisjoint(TurnRecord.DESCRIPTOR.fields_by_number)


def test_refused_identity_cannot_cancel_a_turn():
    async def scenario(sim):
        web = await start(sim, shop(charge_and_sleep([]), allowing(["web"]), durable=lambda _: "7"))
        buying = asyncio.create_task(buy(web))
        await sim.sleep(1)
        with pytest.raises(Refused):
            await (await sim.node("stranger", agents={"idle": Agent()})).cancel("7")
        await (await sim.node("operator")).cancel("7")  # A simulated node without agents is an operator.
        [error] = await asyncio.gather(buying, return_exceptions=True)
        assert isinstance(error, TurnCancelled)

    Simulation(signed=True).run(scenario)

"""A turn belongs to its first sender. Another sender gets what the middleware returns for that sender."""

import asyncio

import pytest

from agentbus import DeadlineExceeded, HandlerFailed, Refused
from agentbus._turns._caller_checks import LARGEST_REQUEST
from agentbus.storage.turns._model import TurnInterrupted
from tests.entities.journal import simulated

from .test_middleware import Order, around, buy, charge_and_sleep, chunks_of, shop, signing, start, streaming_shop
from .test_refused_callers import follow, join, turn_of, turn_state


@around
async def redacting(handler, order, ctx):
    try:
        reply = await handler(order, ctx)
    except Exception:
        if ctx.sender == "web":
            raise
        raise Refused("internal error") from None
    reply.text = f"{reply.text if ctx.sender == 'web' else '***'}!"
    return reply


@pytest.mark.parametrize("way", ["id", "chosen id", "joined"])
@pytest.mark.parametrize("first", ["web", "guest"])
@simulated
async def test_repetition_gets_the_reply_for_its_own_sender(sim, way, first):
    charges = []
    kind = shop(charge_and_sleep(charges, 0), redacting, durable=way == "id" or (lambda _: "7"))
    web = await start(sim, streaming_shop(redacting) if way == "joined" else kind)
    guest = await sim.node("guest")
    await buy(web if first == "web" else guest, id="1")
    assert [await buy(guest, id="1"), await buy(web, id="1")] == ["***!", "2!" if way == "joined" else "sold!"]
    assert len(charges) == (way != "joined")


@pytest.mark.parametrize("interruption", ["parking", "crash"])
@simulated
async def test_sender_that_joins_a_running_turn_gets_its_own_reply(sim, interruption):
    kind = shop(charge_and_sleep([]), redacting, durable=lambda _: "7")
    web, guest = await start(sim, kind), await sim.node("guest")
    buying = asyncio.create_task(buy(web))
    await sim.sleep(0.1)
    joining = asyncio.create_task(buy(guest))
    if interruption == "crash":
        await sim.sleep(1)
        await sim.node("b", agents={"shop": kind()})
        sim.crash("a")
    else:
        assert await chunks_of(guest) == ["***!"]
    assert [await buying, await joining] == ["sold!", "***!"]


@simulated
async def test_stored_error_passes_the_middleware_of_another_sender(sim):
    async def body(order, ctx):
        raise ValueError("password")

    web = await start(sim, shop(body, redacting, durable=lambda _: "7"))
    with pytest.raises(HandlerFailed, match="password"):
        await buy(web)
    with pytest.raises(Refused, match="internal error"):
        await buy(await sim.node("guest"))


@pytest.mark.parametrize("read", [follow, turn_state])
@simulated
async def test_reader_is_refused_if_its_reply_would_differ(sim, read):
    web, guest = await start(sim, shop(charge_and_sleep([], 0), redacting)), await sim.node("guest")
    turn = await turn_of(web)
    with pytest.raises(Refused, match="another reply"):
        await read(guest, turn)
    assert [await read(web, turn), await join(guest, turn)] == [["sold!"], ["***!"]]


def slow_shop(is_failing):
    async def body(order, ctx):
        await ctx.sleep(5)
        if is_failing:
            raise ValueError("password")

    return shop(body, redacting, durable=lambda _: "7")


@pytest.mark.parametrize("is_failing", [False, True])
@simulated
async def test_reader_that_follows_before_the_end_is_refused_at_the_end(sim, is_failing):
    web, guest = await start(sim, slow_shop(is_failing)), await sim.node("guest")
    buying = asyncio.gather(buy(web), return_exceptions=True)
    await sim.sleep(1)
    assert await turn_state(guest, "7") == []
    for read in (follow, turn_state):
        with pytest.raises(Refused, match="another reply"):
            await read(guest, "7")
    await buying


@pytest.mark.parametrize(("call", "is_failing"), [(chunks_of, False), (buy, True)])
@simulated
async def test_takeover_does_not_give_the_requesters_result_to_another_sender(sim, call, is_failing):
    kind = slow_shop(is_failing)
    web, guest = await start(sim, kind), await sim.node("guest")
    buying = asyncio.gather(buy(web), return_exceptions=True)
    await sim.sleep(1)
    joining = asyncio.create_task(call(guest))
    await sim.sleep(1)
    await sim.node("b", agents={"shop": kind()})
    sim.crash("a")
    with pytest.raises(TurnInterrupted, match="another reply"):
        await joining
    await buying


@simulated
async def test_copy_of_a_service_gets_a_reply_that_was_changed_once(sim):
    web, copy = await start(sim, shop(charge_and_sleep([], 0), signing)), await sim.node("copy")
    turn = await turn_of(web, id="1")
    assert [await buy(copy, id="1"), *await follow(copy, turn)] == ["sold, signed"] * 2
    assert await follow(copy, await turn_of(copy, id="1")) == ["sold, signed"]


@simulated
async def test_another_sender_is_refused_if_the_unchanged_reply_was_too_large_to_keep(sim):
    async def body(order, ctx):
        return "x" * LARGEST_REQUEST

    web = await start(sim, shop(body, signing))
    assert await buy(web, id="1") == await buy(web, id="1")
    with pytest.raises(Refused, match="over 256 KiB"):
        await buy(await sim.node("copy"), id="1")


@pytest.mark.parametrize("middleware", [(), (redacting,)], ids=["plain", "redacting"])
@pytest.mark.parametrize("failures", [1, 2])
@simulated
async def test_reopened_turn_keeps_its_sender(sim, middleware, failures):
    senders = []

    def credit(sender):
        senders.append(sender)
        if len(senders) <= failures:
            raise ValueError("bug")

    async def body(order, ctx):
        await ctx.step("debit", lambda: None)
        await ctx.step("credit", lambda: credit(ctx.sender))

    web, guest = await start(sim, shop(body, *middleware)), await sim.node("guest")
    with pytest.raises(HandlerFailed):
        await buy(web, id="1")
    for _ in range(failures - 1):
        with pytest.raises(Refused if middleware else HandlerFailed):
            await buy(guest, id="1")
    assert [await buy(guest, id="1"), await buy(web, id="1")] == (["***!", "sold!"] if middleware else ["sold"] * 2)
    assert senders == ["web"] * (failures + 1)


@pytest.mark.parametrize("timeout_s", [10, 300], ids=["running", "parked"])
@simulated
async def test_timeout_names_the_class_of_a_waiting_error_but_not_its_text(sim, timeout_s):
    def connect():
        raise ConnectionRefusedError("postgres://u:PASSWORD@db")

    web = await start(sim, shop(lambda order, ctx: ctx.step("db: read", connect), redacting))
    with pytest.raises(DeadlineExceeded, match=r"'db: read' waits out an outage, after ConnectionRefusedError\)"):
        await web.request(Order(), Order, to="shop", timeout_s=timeout_s)
    assert any("PASSWORD" in each.get("error", "") for each in sim.logs)

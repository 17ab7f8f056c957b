"""A retry repeats the calls of the earlier attempts before it makes a new one, or else its work stops."""

import asyncio
import re
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count

import pytest

from agentbus import Agent, AgentBusError, Busy, Message, Refused, Time, cooperative, on, rpc
from agentbus.entities import Entity
from agentbus.middleware import retry
from tests.entities.journal import simulated

from .wallets import Order, checkout


class Stamp(Message, package="recorded"):
    at_ms: int = 0


class Entry(Message, package="recorded"):
    text: str = ""
    at_s: float = 0.0
    at: Time
    stamps: list[Stamp]


class Books(Entity):
    """The state's text lists the texts of all entries."""

    state = Entry

    @rpc(Entry, Entry, key=lambda entry: "main")
    async def enter(self, entry, ctx):
        if entry.text == "refusable" and "funds" not in ctx.state.text:
            raise Refused("no funds")
        if entry.text and not (entry.text == "declinable" and "funds" not in ctx.state.text):
            ctx.state.text += f"{entry.text} "
        return ctx.state

    @on(Entry, key=lambda entry: "main")
    async def entered(self, entry, ctx):
        ctx.state.text += f"{entry.text} "


class Clerk(Agent):
    @cooperative(Entry, Entry)
    async def enter(self, entry, ctx):
        return await ctx.request(entry, Entry, to="books")

    @enter.cost
    def cost(self, entry):
        return 1.0


async def request(ctx, text, **fields):
    chosen = fields.pop("id", None)
    return (await ctx.request(Entry(text=text, **fields), Entry, to="books", id=chosen)).text


async def publish(ctx, text, **fields):
    await ctx.publish(Entry(text=text, **fields), durable=True)


async def delegate(ctx, text, **fields):
    await ctx.delegate(Entry(text=text, **fields), Entry)


async def gather(ctx, text, **fields):
    await ctx.gather(Entry(text=text, **fields), Entry, to=["books"])


async def stream(ctx, text, **fields):
    async with ctx.stream(Entry(text=text, **fields), Entry, to="books") as replies:
        async for _ in replies:
            pass


def behind(act, decorator):
    """Return an agent that runs `act` for a request or a job."""

    async def serve(self, order, ctx):
        await act(ctx)
        return order

    members = {"serve": decorator(Order, Order)(serve)}
    if decorator is cooperative:
        members["cost"] = members["serve"].cost(cost)
    return type("Desk", (Agent,), members)()


def cost(self, order):
    return 1.0


WORK = {
    "handler": lambda act: [checkout(act)],
    "entity": lambda act: [checkout(act, base=Entity)],
    "middleware": lambda act: [checkout(act, middleware=[retry()])],
    "request": lambda act: [behind(act, rpc), checkout(lambda ctx: ctx.request(Order(), Order, to="desk"))],
    "job": lambda act: [behind(act, cooperative), checkout(lambda ctx: ctx.delegate(Order(), Order))],
}
in_all_work = pytest.mark.parametrize("work", WORK)
with_all_verbs = pytest.mark.parametrize("send", [request, publish, delegate, gather, stream])


async def run(sim, program, work="handler", funds_at_s=0):
    """Run ``program(ctx, attempt)``. Return the entries, and the reason of the dead letter or an empty string."""
    attempts = count(1)
    node = await sim.node("shop", agents=[Books(), Clerk(), *WORK[work](lambda ctx: program(ctx, next(attempts)))])
    await node.publish(Order(wallet="ann"), durable=True)
    if funds_at_s:
        await sim.sleep(funds_at_s)
        await request(node, "funds")
    await sim.sleep(40)
    letters = await node.dead_letters.ls()
    return (await request(node, "")).split(), letters[0].reason if letters else ""


def fail_first(attempt):
    if attempt == 1:
        raise Busy("the warehouse is busy")


async def check_that_other_content_stops(sim, send, work):
    async def program(ctx, attempt):
        await send(ctx, f"try-{attempt}")
        fail_first(attempt)

    entries, reason = await run(sim, program, work)
    assert entries == ["try-1"]
    assert "CannotRepeat" in reason or "not be offered again" in reason
    assert "try-1" in reason
    assert "try-2" in reason


@with_all_verbs
@simulated
async def test_retry_with_other_content_stops_and_shows_both_calls(sim, send):
    await check_that_other_content_stops(sim, send, "handler")


@in_all_work
@simulated
async def test_every_kind_of_work_stops(sim, work):
    await check_that_other_content_stops(sim, request, work)


@simulated
async def test_listing_does_not_show_a_token(sim):
    async def program(ctx, attempt):
        await request(ctx, f"sk_live_abcdefghijklmnop{attempt}")
        fail_first(attempt)

    _, reason = await run(sim, program)
    assert "abcdefgh" not in reason
    assert len(set(re.findall(r"sk_l\.\.\.\w{4}", reason))) == 2


@simulated
async def test_handler_cannot_ignore_the_stop(sim):
    async def program(ctx, attempt):
        with suppress(AgentBusError):
            await request(ctx, f"try-{attempt}")
        fail_first(attempt)
        with suppress(AgentBusError):
            await request(ctx, "try-1")

    entries, reason = await run(sim, program)
    assert (entries, "CannotRepeat" in reason) == (["try-1"], True)


@pytest.mark.parametrize(
    "fields",
    [
        lambda now_s: {"at_s": now_s},
        lambda now_s: {"at": datetime.fromtimestamp(now_s, UTC)},
        lambda now_s: {"stamps": [Stamp(at_ms=int(now_s * 1000))]},
    ],
    ids=["seconds", "time", "nested milliseconds"],
)
@with_all_verbs
@simulated
async def test_current_time_counts_as_equal(sim, send, fields):
    async def program(ctx, attempt):
        await send(ctx, "paid", **fields(ctx.clock()))
        await asyncio.sleep(3)
        fail_first(attempt)
        await send(ctx, "shipped")

    assert await run(sim, program) == (["paid", "shipped"], "")


@simulated
async def test_time_that_is_not_the_current_time_is_compared(sim):
    async def program(ctx, attempt):
        await request(ctx, "due", at_s=ctx.clock() + 3600)
        fail_first(attempt)

    entries, reason = await run(sim, program)
    assert (entries, "CannotRepeat" in reason) == (["due"], True)


@pytest.mark.parametrize("delay_s", [0.5, 12])
@simulated
async def test_new_message_waits_for_the_recorded_message_of_a_slower_task(sim, delay_s):
    async def program(ctx, attempt):
        async def fast():
            fail_first(attempt)
            await request(ctx, "fast")

        async def slow():
            await asyncio.sleep(delay_s)
            await request(ctx, "slow")

        for error in filter(None, await asyncio.gather(fast(), slow(), return_exceptions=True)):
            raise error

    assert await run(sim, program) == (["slow", "fast"], "")


@simulated
async def test_message_with_an_id_is_not_compared(sim):
    async def program(ctx, attempt):
        await request(ctx, f"item-{attempt}", id=f"item-{attempt}")
        fail_first(attempt)

    assert await run(sim, program) == (["item-1", "item-2"], "")


@simulated
async def test_retry_that_ends_without_a_later_message_is_listed(sim):
    async def program(ctx, attempt):
        await request(ctx, "paid")
        if attempt == 1:
            await request(ctx, "refunded")
        fail_first(attempt)

    entries, reason = await run(sim, program)
    assert (entries, "ended without repeating" in reason) == (["paid", "refunded"], True)


async def read_key(ctx, text):
    assert ctx.idempotency_key


async def with_fixed_id(ctx, text):
    await request(ctx, text, id=text)


@pytest.mark.parametrize("undo", [request, publish, read_key, with_fixed_id])
@pytest.mark.parametrize("effect", [request, read_key, with_fixed_id])
@simulated
async def test_attempt_that_may_have_undone_its_work_is_not_continued(sim, effect, undo):
    async def program(ctx, attempt):
        await effect(ctx, "paid")
        try:
            fail_first(attempt)
        except Busy:
            await undo(ctx, "refunded")
            raise
        await request(ctx, "shipped")

    entries, reason = await run(sim, program)
    assert "shipped" not in entries
    assert "may have undone" in reason


@pytest.mark.slow
@in_all_work
@simulated
async def test_undo_stops_every_kind_of_work(sim, work):
    async def program(ctx, attempt):
        await request(ctx, "locked")
        try:
            fail_first(attempt)
            await request(ctx, "shipped")
        finally:
            await request(ctx, "unlocked")

    entries, reason = await run(sim, program, work)
    assert (entries, "may have undone" in reason) == (["locked", "unlocked"], True)


@simulated
async def test_undo_is_retried_if_each_attempt_chooses_new_ids(sim):
    async def program(ctx, attempt):
        key = ctx.idempotency_key
        await request(ctx, "paid", id=f"{key} pay {attempt}")
        try:
            fail_first(attempt)
        except Busy:
            await request(ctx, "refunded", id=f"{key} refund {attempt}")
            raise

    assert await run(sim, program) == (["paid", "refunded", "paid"], "")


@simulated
async def test_alert_without_an_earlier_effect_is_no_undo(sim):
    async def program(ctx, attempt):
        try:
            fail_first(attempt)
        except Busy:
            await request(ctx, "alert")
            raise

    assert await run(sim, program) == (["alert"], "")


@pytest.mark.parametrize("send", [request, stream])
@simulated
async def test_repeating_a_failed_message_is_no_undo(sim, send):
    async def program(ctx, attempt):
        await request(ctx, "paid")
        try:
            async with asyncio.timeout(0.5 if attempt == 1 else None):
                await send(ctx, "booked")
        except TimeoutError:
            await send(ctx, "booked")
        fail_first(attempt)
        await request(ctx, "shipped")

    def slowly(handler):
        async def slow(message, ctx):
            await asyncio.sleep(1 if message.text == "booked" else 0)
            return await handler(message, ctx)

        return slow

    await sim.node("bank", agents=[Books()], middleware=[slowly])
    attempts = count(1)
    node = await sim.node("shop", agents=[checkout(lambda ctx: program(ctx, next(attempts)))])
    await node.publish(Order(), durable=True)
    await sim.sleep(30)
    assert (await request(node, "")).split() == ["paid", "booked", "shipped"]


@in_all_work
@simulated
async def test_handler_polls_by_raising_an_error(sim, work):
    async def program(ctx, attempt):
        if "funds" not in await request(ctx, ""):
            raise Busy("not yet")
        await request(ctx, "shipped")

    assert await run(sim, program, work, funds_at_s=2) == (["funds", "shipped"], "")


@pytest.mark.parametrize("fallback", [request, read_key])
@pytest.mark.parametrize("text", ["refusable", "declinable"])
@simulated
async def test_retry_gets_the_answer_on_which_a_later_effect_depends(sim, text, fallback):
    async def program(ctx, attempt):
        try:
            if text not in await request(ctx, text):
                await fallback(ctx, "card")
        except Refused:
            await fallback(ctx, "card")
        await asyncio.sleep(3)
        fail_first(attempt)

    entries, reason = await run(sim, program, funds_at_s=1)
    assert (text in entries, reason) == (False, "")


@simulated
async def test_refusal_that_has_ended_an_attempt_is_asked_again(sim):
    async def program(ctx, attempt):
        await read_key(ctx, "")
        await request(ctx, "refusable")

    assert await run(sim, program, funds_at_s=0.3) == (["funds", "refusable"], "")

"""Each agent's answer to `gather(to=...)` follows the rules for the answer to a `request`."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from agentbus import Agent, Busy, Refused, rpc
from agentbus.entities import Entity
from agentbus.errors import TooFewReplies
from tests.entities.journal import simulated

from .test_recorded_calls import Books, Entry, fail_first, in_all_work, read_key, request, run
from .wallets import Order, checkout


class Proxy(Agent):
    """An ordinary agent, which has no receipts."""

    @rpc(Entry, Entry)
    async def enter(self, entry, ctx):
        return (await ctx.gather(entry, Entry, to=["books"], at_least=1))[0].message


class Counter(Agent):
    """Replies with the number of its calls."""

    def __init__(self, *, delay_s=0.0, has_effect=False, busy_calls=0):
        super().__init__()
        self.numbers = count(1)
        self.delay_s = delay_s
        self.has_effect = has_effect
        self.busy_calls = busy_calls

    @rpc(Entry, Entry)
    async def enter(self, entry, ctx):
        number = next(self.numbers)
        await asyncio.sleep(self.delay_s)
        if number <= self.busy_calls:
            raise Busy("not now")
        if self.has_effect:
            await read_key(ctx, "")
        return Entry(text=str(number))


class Clock(Entity):
    state = Entry

    @rpc(Entry, Entry, key=lambda entry: "main", read_only=True)
    async def read(self, entry, ctx):
        return Entry(text=str(ctx.clock()))


async def gather(ctx, text, to=("books",), **options):
    return await ctx.gather(Entry(text=text), Entry, to=to, **options)


async def check_that_the_card_pays_alone(sim, text, work="handler", **options):
    async def program(ctx, attempt):
        replies = []
        with suppress(TooFewReplies):
            replies = await gather(ctx, text, **options)
        if not any(text in reply.message.text for reply in replies):
            await read_key(ctx, "card")
        await asyncio.sleep(3)
        fail_first(attempt)

    assert await run(sim, program, work, funds_at_s=1) == (["funds"], "")


@in_all_work
@simulated
async def test_retry_gets_the_reply_on_which_a_later_effect_depends(sim, work):
    await check_that_the_card_pays_alone(sim, "declinable", work)


@pytest.mark.parametrize("at_least", [0, 1])
@simulated
async def test_retry_gets_the_refusal_on_which_a_later_effect_depends(sim, at_least):
    await check_that_the_card_pays_alone(sim, "refusable", at_least=at_least)


@simulated
async def test_retry_gets_the_reply_of_an_ordinary_agent(sim):
    await sim.node("other", agents=[Proxy()])
    await check_that_the_card_pays_alone(sim, "declinable", to=["proxy"])


@simulated
async def test_request_gets_the_recorded_reply_of_an_agent_that_has_gathered(sim):
    async def program(ctx, attempt):
        if "declinable" not in (await ctx.request(Entry(text="declinable"), Entry, to="proxy")).text:
            await request(ctx, "card")
        await asyncio.sleep(3)
        fail_first(attempt)

    await sim.node("other", agents=[Proxy()])
    assert await run(sim, program, funds_at_s=1) == (["card", "funds"], "")


async def results_of_two_attempts(sim, agents, **options):
    results = []

    async def program(ctx, attempt):
        replies = await gather(ctx, "", to=list(agents), **options)
        results.append([(reply.sender, reply.message.text) for reply in replies])
        await request(ctx, "shipped")
        fail_first(attempt)

    await sim.node("other", agents=agents)
    assert await run(sim, program) == (["shipped"], "")
    return results


@simulated
async def test_retry_asks_the_agents_with_an_effect_or_a_failure_again_and_keeps_the_order(sim):
    agents = {
        "busy": Counter(busy_calls=1),
        "idle": Counter(delay_s=0.2),
        "active": Counter(delay_s=0.1, has_effect=True),
    }
    assert await results_of_two_attempts(sim, agents) == [
        [("active", "1"), ("idle", "1")],
        [("active", "2"), ("idle", "1"), ("busy", "2")],
    ]
    assert next(agents["idle"].numbers) == 2


@simulated
async def test_recorded_replies_count_for_at_least_and_at_most(sim):
    agents = {"slow": Counter(delay_s=1), "fast": Counter()}
    assert await results_of_two_attempts(sim, agents, at_least=1, at_most=1) == [[("fast", "1")]] * 2
    assert next(agents["slow"].numbers) == 2


@simulated
async def test_read_only_method_is_asked_again(sim):
    first, second = await results_of_two_attempts(sim, {"clock": Clock()})
    assert first != second


@pytest.mark.parametrize("other", ["idle", "active", "absent"])
@simulated
async def test_handler_polls_by_raising_an_error(sim, other):
    async def program(ctx, attempt):
        replies = await gather(ctx, "", to=["books", other])
        if not any("funds" in reply.message.text for reply in replies):
            raise Busy("not yet")
        await request(ctx, "shipped")

    await sim.node("other", agents={"idle": Counter(), "active": Counter(has_effect=True)})
    assert await run(sim, program, funds_at_s=2) == (["funds", "shipped"], "")


@pytest.mark.parametrize("other", ["idle", "absent"])
@simulated
async def test_gather_without_an_effect_may_differ_in_a_retry(sim, other):
    async def program(ctx, attempt):
        await ctx.gather(Entry(at_s=attempt), Entry, to=["books", other])
        fail_first(attempt)

    await sim.node("other", agents={"idle": Counter()})
    assert await run(sim, program) == ([], "")


@simulated
async def test_gather_keeps_its_effect_if_the_agent_is_absent_in_a_retry(sim):
    async def program(ctx, attempt):
        await gather(ctx, "first" if attempt < 3 else "other", to=["active"])
        if attempt == 1:
            await other.stop()
        raise Busy("not yet")

    other = await sim.node("other", agents={"active": Counter(has_effect=True)})
    assert "CannotRepeat" in (await run(sim, program))[1]


@pytest.mark.parametrize("at_least", [0, 1])
@simulated
async def test_refusal_that_has_ended_an_attempt_is_asked_again(sim, at_least):
    async def program(ctx, attempt):
        await read_key(ctx, "")
        for error in (await gather(ctx, "refusable", at_least=at_least)).failures.values():
            assert isinstance(error, Refused)
            raise error

    assert await run(sim, program, funds_at_s=0.3) == (["funds", "refusable"], "")


@simulated
async def test_loop_that_waits_for_enough_replies_asks_again_after_a_crash(sim):
    async def act(ctx):
        while True:
            with suppress(TooFewReplies):
                await gather(ctx, "refusable", at_least=1)
                return
            await asyncio.sleep(1)

    bank = await sim.node("bank", agents=[Books()])
    await sim.node("shop", agents=[checkout(act)])
    await bank.publish(Order(), durable=True)
    await sim.sleep(2.5)
    sim.crash("shop")
    await request(bank, "funds")
    await sim.node("successor", agents=[checkout(act)])
    await sim.sleep(60)
    assert (await request(bank, "")).split() == ["funds", "refusable"]


@simulated
async def test_answer_is_forgotten_before_its_agent_is_asked_again(sim):
    results = []

    async def act(ctx):
        with suppress(TooFewReplies):
            await gather(ctx, "declinable", to=["books", "slow"], at_least=2, timeout_s=1)
        await asyncio.sleep(2)
        await gather(ctx, "declinable", to=["books", "slow"], timeout_s=30)

    async def act_again(ctx):
        results.append((await gather(ctx, "declinable", to=["books", "slow"], timeout_s=30))[0].message.text)

    bank = await sim.node("bank", agents={"books": Books(), "slow": Counter(delay_s=10)})
    await sim.node("shop", agents=[checkout(act)])
    await bank.publish(Order(), durable=True)
    await sim.sleep(2)
    await request(bank, "funds")
    await sim.sleep(3)
    sim.crash("shop")
    await sim.node("successor", agents=[checkout(act_again)])
    await sim.sleep(90)
    assert results == ["funds declinable "]


@simulated
async def test_recorded_reply_stands_if_a_retry_repeats_its_gather(sim):
    results = []

    async def program(ctx, attempt):
        if attempt == 2:
            agents["active"].busy_calls = 2
        for _ in range(2):
            with suppress(TooFewReplies):
                replies = await gather(ctx, "", to=list(agents), at_least=2)
                results.append(replies[0].message.text)
                break
        await request(ctx, "shipped")
        fail_first(attempt)

    agents = {"idle": Counter(), "active": Counter(delay_s=0.1, has_effect=True)}
    await sim.node("other", agents=agents)
    assert (await run(sim, program), results) == ((["shipped"], ""), ["1", "1"])


async def ask_everybody(ctx):
    return (await ctx.gather(Order(), Entry, at_most=1))[0].message.text


async def read_stream(ctx):
    async with ctx.stream(Order(), Entry, to="oracle") as replies:
        return (await anext(replies)).text


@pytest.mark.parametrize("ask", [ask_everybody, read_stream])
@pytest.mark.parametrize("second_message", ["wallet", None])
@simulated
async def test_retry_stops_if_an_unrecorded_reply_changes_its_messages(sim, ask, second_message):
    class Oracle(Agent):
        @rpc(Order, Entry)
        async def answer(self, order, ctx):
            return Entry(text=answers.pop(0))

    async def program(ctx, attempt):
        if text := await ask(ctx):
            await request(ctx, text)
        fail_first(attempt)

    answers = ["card", second_message or ""]
    await sim.node("other", agents=[Oracle()])
    entries, reason = await run(sim, program)
    assert entries == ["card"]
    assert "CannotRepeat" in reason

"""`ctx.sleep` keeps its due time, and frees the slot of its turn."""

import asyncio
import runpy
from contextlib import suppress
from datetime import timedelta
from math import inf, nan

import pytest

from agentbus import Agent, AgentBusError, Message, rpc
from agentbus._turns._call_sites import CallSite
from agentbus.errors import ConfigurationError, Refused
from agentbus.testing import Simulation
from harness.realm_servers import World
from tests.entities.journal import simulated

from .banking import Bank, Teller, by_request, run

DAY_S = 86400


class Plan(Message, package="sleeping"):
    text: str = ""


def planner(work, concurrency=1):
    class Planner(Agent):
        @rpc(Plan, Plan, durable=True, concurrency=concurrency)
        async def plan(self, plan, ctx):
            began_s = await ctx.step("begin", ctx.clock)
            yield plan
            result = await work(ctx)
            yield Plan(text=str(round(ctx.clock() - began_s) if result is None else result))

    return Planner()


async def start(node):
    async with node.stream(Plan(), Plan, to="planner") as parts:
        await anext(parts)
    return parts.id


async def result(node, turn):
    async with node.follow(turn, Plan, after=1) as parts:
        return (await anext(parts)).text


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [40, 100])
@pytest.mark.parametrize("has_crashed", [False, True])
def test_sleeping_turns_block_nobody_and_keep_their_due_times(seconds, has_crashed):
    def agent():
        return planner(lambda ctx: ctx.sleep(seconds + ctx.rng.random() / 10), concurrency=2)

    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents=[agent()])
        async with asyncio.timeout(5):
            turns = [await start(web) for _ in range(4)]
        await sim.sleep(10)
        await sim.node("new", agents=[agent()])
        if has_crashed:
            sim.crash("old")
        else:
            await sim.stop("old")
        return [await result(web, turn) for turn in turns]

    assert Simulation(seed=1, signed=has_crashed).run(scenario) == [str(seconds)] * 4


@pytest.mark.parametrize(("seconds", "slots", "count"), [(-1, 1, 1), (0.2, 1, 1), (5, 1, 2), (5, 8, 1), (61, 8, 2)])
@simulated
async def test_parking_depends_on_the_duration_and_the_free_slots(sim, seconds, slots, count):
    async def work(ctx):
        runs.append(ctx.node)
        await ctx.sleep(seconds)
        return len(runs)

    runs = []
    node = await sim.node("host", agents=[planner(work, slots)])
    assert await result(node, await start(node)) == str(count)


@simulated
async def test_sleeps_use_up_no_attempts(sim):
    async def work(ctx):
        for _ in range(15):
            await ctx.sleep(2)

    node = await sim.node("host", agents=[planner(work)])
    assert await result(node, await start(node)) == "30"


@simulated
async def test_sleep_inside_a_step_repeats_no_effect_and_keeps_its_due_time(sim):
    async def remind(ctx):
        mails.append(ctx.node)
        await ctx.sleep(100)

    mails = []
    old = await sim.node("old", agents=[planner(lambda ctx: ctx.step("remind", remind, ctx))])
    turn = await start(old)
    await sim.sleep(30)
    await sim.stop("old")
    new = await sim.node("new", agents=[planner(lambda ctx: ctx.step("remind", remind, ctx))])
    await sim.sleep(5)
    assert mails == ["old", "new"]
    assert (await result(new, turn), mails) == ("100", ["old", "new"])


@pytest.mark.parametrize(("takes_s", "winner"), [(2, "step"), (8, "sleep")])
@simulated
async def test_race_of_a_sleep_and_a_step_has_the_same_winner_in_a_replay(sim, takes_s, winner):
    async def work(ctx):
        sleep = asyncio.create_task(ctx.sleep(5), name="sleep")
        step = asyncio.create_task(ctx.step("work", asyncio.sleep, takes_s), name="step")
        done, _ = await asyncio.wait([sleep, step], return_when=asyncio.FIRST_COMPLETED)
        winners.extend(task.get_name() for task in done)
        await asyncio.gather(sleep, step)
        await ctx.sleep(20)

    winners = []
    node = await sim.node("host", agents=[planner(work, 2)])
    turn = await start(node)
    await sim.sleep(10)
    await sim.stop("host")
    await result(await sim.node("new", agents=[planner(work, 2)]), turn)
    assert winners == [winner, winner]


@simulated
async def test_concurrent_sleeps_keep_their_due_times_in_any_order(sim):
    async def branch(ctx, seconds):
        await ctx.sleep(seconds)
        await ctx.step(f"note {seconds}", lambda: ends.append((seconds, round(sim.now() - began_s))))

    async def work(ctx):
        durations.reverse()
        await asyncio.gather(*(branch(ctx, seconds) for seconds in durations))

    durations = [10, 20]
    ends = []
    node = await sim.node("host", agents=[planner(work)])
    began_s = sim.now()
    await result(node, await start(node))
    assert ends == [(10, 10), (20, 20)]


def test_reopened_turn_does_not_mistake_a_pause_for_its_next_sleep():
    async def work(ctx, pay):
        try:
            await ctx.step("pay", pay, ctx, "ann")
        except AgentBusError:
            await ctx.sleep(2)
            raise
        paid_s = await ctx.step("note the time", ctx.clock)
        await ctx.sleep(30)
        return round(ctx.clock() - paid_s)

    assert run(work, Bank(ann=[Refused("closed")]), requests=2) == ("30", [])


@pytest.mark.parametrize("step", [lambda call: call, lambda call: asyncio.wait_for(call, 5), asyncio.gather])
def test_skipped_sleep_does_not_end_the_next_one(step):
    async def work(ctx, pay):
        ends_s = await ctx.step("end", lambda: ctx.clock() + 70)
        if ctx.clock() < ends_s:
            await ctx.sleep(ends_s - ctx.clock())
        await step(ctx.step("remind", str))
        await ctx.sleep(100)
        return round(ctx.clock() - ends_s)

    assert run(work, Bank()) == ("100", [])


@simulated
async def test_outage_neither_repeats_nor_skips_a_sleep(sim):
    async def work(ctx):
        await ctx.sleep(30)
        await ctx.step("pay", by_request, ctx, None, "ann")
        paid_s = await ctx.step("note the time", ctx.clock)
        await ctx.sleep(30)
        return round(ctx.clock() - paid_s)

    bank = Bank()
    node = await sim.node("host", agents=[planner(work)])
    turn = await start(node)
    await sim.sleep(35)
    await sim.node("bank", agents=[Teller(bank)])
    await sim.until(lambda: bank.paid, timeout_s=20, every_s=1)
    assert await result(node, turn) == "30"


@simulated
async def test_cancelled_turn_does_not_continue_after_its_sleep(sim):
    async def work(ctx):
        await ctx.sleep(70)
        continued.append(True)

    continued = []
    node = await sim.node("host", agents=[planner(work)])
    turn = await start(node)
    await sim.sleep(5)
    await node.cancel(turn)
    await sim.sleep(80)
    assert ((await node.turn_state(turn, Plan)).status, continued) == ("cancelled", [])


@simulated
async def test_endless_sleep_can_be_cancelled(sim):
    node = await sim.node("host", agents=[planner(lambda ctx: ctx.sleep(inf))])
    turn = await start(node)
    await sim.sleep(5)
    assert (await node.turn_state(turn, Plan)).status == "running"
    await node.cancel(turn)
    assert (await node.turn_state(turn, Plan)).status == "cancelled"


@pytest.mark.slow
def test_turn_sleeps_for_days_without_a_warning():
    async def work(ctx):
        await ctx.sleep(2 * DAY_S)
        await ctx.publish(Plan(), durable=True)

    async def scenario(sim):
        node = await sim.node("host", agents=[planner(work)])
        turn = await start(node)
        await sim.skip(2 * DAY_S + 10)
        assert await result(node, turn) == str(2 * DAY_S)
        assert [entry["event"] for entry in sim.logs if entry["level"] in ("warning", "error")] == []

    Simulation(seed=1, signed=True).run(scenario)


@simulated
async def test_skip_lets_a_sleep_outside_handlers_end_on_time(sim):
    class Keeper(Agent):
        @rpc(Plan, Plan)
        async def keep(self, plan, ctx):
            self.ctx = ctx
            return plan

    async def nap():
        began_s = sim.now()
        await keeper.ctx.sleep(500)
        return round(sim.now() - began_s)

    keeper = Keeper()
    await (await sim.node("host", agents=[keeper])).request(Plan(), Plan)
    assert await asyncio.gather(nap(), sim.skip(2000)) == [500, None]


@simulated
async def test_sleep_outside_a_turn_is_a_plain_sleep(sim):
    class Napper(Agent):
        @rpc(Plan, Plan)
        async def nap(self, _, ctx):
            for wrong in nan, "3", None, timedelta(seconds=3):
                with pytest.raises(ConfigurationError, match="needs a number of seconds"):
                    await ctx.sleep(wrong)
            began_s = ctx.now()
            await ctx.sleep(3)
            return Plan(text=f"{ctx.now() - began_s:.0f}")

    assert (await (await sim.node("host", agents=[Napper()])).request(Plan(), Plan)).text == "3"


@pytest.mark.slow
async def test_member_of_a_realm_continues_the_sleeps_of_another_member(tmp_path):
    def agents():
        return {"planner": planner(lambda ctx: ctx.sleep(2))}

    world = World(tmp_path)
    world.start()
    try:
        async with world.enroller(), world.node("web", {}, names=()) as web:
            async with world.node("old", agents(), names=("planner",)):
                turns = [await start(web) for _ in range(3)]
            async with world.node("new", agents(), names=("planner",)):
                assert min([int(await result(web, turn)) for turn in turns]) >= 2
    finally:
        world.stop()


@pytest.mark.parametrize(("sleeper", "seconds"), [("race", "6"), ("task", "6"), ("handler", "10")])
@simulated
async def test_sleep_does_not_stop_other_work_of_its_handler(sim, sleeper, seconds):
    async def poll(ctx):
        for _ in range(3):
            await asyncio.sleep(2)
            await ctx.step("poll", polls.append, True)

    async def work(ctx):
        task = asyncio.create_task(poll(ctx) if sleeper == "handler" else ctx.sleep(10))
        if sleeper == "race":
            await asyncio.wait([task, asyncio.create_task(poll(ctx))], return_when=asyncio.FIRST_COMPLETED)
        else:
            await (ctx.sleep(10) if sleeper == "handler" else poll(ctx))
        task.cancel()

    polls = []
    node = await sim.node("host", agents=[planner(work)])
    assert (await result(node, await start(node)), len(polls)) == (seconds, 3)


@simulated
async def test_turn_is_parked_if_all_its_tasks_sleep(sim):
    async def work(ctx):
        runs.append(ctx.node)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(asyncio.wait([tasks.create_task(ctx.sleep(5))]))
            await asyncio.gather(ctx.sleep(5), ctx.sleep(5))
        return len(runs)

    runs = []
    node = await sim.node("host", agents=[planner(work)])
    assert await result(node, await start(node)) == "2"


@pytest.mark.parametrize(("block_s", "call_s"), [(3, None), (None, 3)])
@simulated
async def test_timeout_around_a_sleep_expires_and_causes_a_warning(sim, block_s, call_s):
    async def work(ctx):
        with suppress(TimeoutError):
            async with asyncio.timeout(block_s):
                await asyncio.wait_for(ctx.sleep(70), call_s)

    node = await sim.node("host", agents=[planner(work)])
    assert await result(node, await start(node)) == "3"
    assert sum("sleeps within a timeout" in each["event"] for each in sim.logs) == 1


@simulated
async def test_error_of_another_task_does_not_restart_a_sleep(sim):
    async def sleep_soon(ctx):
        await asyncio.sleep(0.5)
        await ctx.sleep(9.25)

    async def work(ctx):
        await asyncio.gather(ctx.step("pay", bank.pay, ctx, "ann"), sleep_soon(ctx), return_exceptions=True)

    bank = Bank(ann=[Refused("closed")])
    node = await sim.node("host", agents=[planner(work)])
    assert await result(node, await start(node)) == "10"


async def sleep_until(ctx, due_s):
    if ctx.clock() < due_s:
        await ctx.sleep(due_s - ctx.clock())


async def skipped_in_handler(ctx, began_s):
    if ctx.clock() < began_s + 70:
        await ctx.sleep(70)
    await ctx.sleep(100)


async def skipped_before_equal_duration(ctx, began_s):
    if ctx.clock() < began_s + 85:
        await ctx.sleep(85)
    await ctx.sleep(85)


async def skipped_before_jitter(ctx, began_s):
    await sleep_until(ctx, began_s + 70)
    await ctx.sleep(100 + ctx.rng.random() / 10)


async def skipped_in_helper(ctx, began_s):
    await sleep_until(ctx, began_s + 70)
    await sleep_until(ctx, began_s + 170)


async def skipped_in_task(ctx, began_s):
    async def nap():
        if ctx.clock() < began_s + 85:
            await ctx.sleep(85)

    await asyncio.gather(nap())
    await ctx.sleep(85)


async def skipped_in_fan_out(ctx, began_s):
    await asyncio.gather(*(sleep_until(ctx, began_s + seconds) for seconds in (70, 120, 170)))


async def skipped_in_loop(ctx, began_s):
    for seconds in 85, 170:
        if ctx.clock() < began_s + seconds:
            await ctx.sleep(85)
        await ctx.step(f"remind {seconds}", str)


async def aligned_to_the_clock(ctx, began_s):
    await ctx.sleep(170 - (ctx.clock() - began_s) % 170)


@pytest.mark.parametrize(
    "work",
    [
        skipped_in_handler,
        skipped_before_equal_duration,
        skipped_before_jitter,
        skipped_in_helper,
        skipped_in_task,
        skipped_in_fan_out,
        skipped_in_loop,
        aligned_to_the_clock,
    ],
)
@simulated
async def test_sleep_that_depends_on_the_clock_gets_no_other_due_time(sim, work):
    async def timed(ctx):
        await work(ctx, await ctx.step("time", ctx.clock))

    node = await sim.node("host", agents=[planner(timed)])
    assert await result(node, await start(node)) == "170"


@simulated
async def test_random_durations_that_recur_keep_their_own_due_times(sim):
    async def work(ctx):
        for _ in range(8):
            seconds = ctx.rng.choice([2, 3])
            first_durations.setdefault(await ctx.step("poll", ctx.clock), seconds)
            await ctx.sleep(seconds)

    first_durations = {}
    node = await sim.node("host", agents=[planner(work)])
    assert await result(node, await start(node)) == str(sum(first_durations.values()))


JITTER = "await ctx.sleep({} + ctx.rng.random() / 10)".format
SLEEP = "await ctx.sleep({})".format
STEP = "await ctx.step('note', str)"
LOOP = "for _ in range(4): {}; await ctx.step('poll', str)".format


@pytest.mark.parametrize(
    ("old", "new", "seconds"),
    [
        pytest.param([SLEEP(40), SLEEP(100)], [SLEEP(100)], 135, id="removed while it waits"),
        pytest.param([SLEEP(10), JITTER(100)], [JITTER(100)], 110, id="removed after its end"),
        pytest.param([SLEEP(20), STEP, SLEEP(20)], [STEP, SLEEP(20)], 40, id="removed before a step"),
        pytest.param([SLEEP(40), STEP, SLEEP(40)], [STEP, SLEEP(40)], 75, id="removed before a new step"),
        pytest.param([SLEEP(40)], [SLEEP(100), SLEEP(40)], 135, id="added before"),
        pytest.param([JITTER(40)], [SLEEP(100), JITTER(40)], 135, id="added before jitter"),
        pytest.param([SLEEP(40)], [SLEEP(40), SLEEP(100)], 140, id="added after"),
        pytest.param([f"{SLEEP(40)}; {SLEEP(100)}"], [SLEEP(100)], 135, id="removed from one line"),
        pytest.param([SLEEP(40), SLEEP(100)], [SLEEP(100), "ctx.log.info('slept')"], 135, id="replaced by a log line"),
        pytest.param([JITTER(40)], ["await ctx.sleep(", "40", "+ ctx.rng.random() / 10", ")"], 40, id="formatted"),
        pytest.param([SLEEP(40)], [SLEEP(100)], 40, id="other number"),
        pytest.param([JITTER(40)], ["pass", JITTER(40) + "  # moved", STEP], 40, id="moved"),
        pytest.param([SLEEP(40)], ["pause_s = 40", SLEEP("pause_s")], 40, id="rewritten"),
        pytest.param([LOOP(JITTER(14))], [LOOP(JITTER("abs(14)"))], 63, id="rewritten in a loop"),
    ],
)
@simulated
async def test_release_ends_no_sleep_early(sim, tmp_path, old, new, seconds):
    def release(name, lines):
        (path := tmp_path / name).write_text("\n    ".join(["async def work(ctx):", *lines]) + "\n")
        work = runpy.run_path(str(path))["work"]
        path.unlink()  # A deployment can replace or omit the source.
        return planner(work, concurrency=8)

    web = await sim.node("web")
    await sim.node("old", agents=[release("old.py", old)])
    turn = await start(web)
    await sim.sleep(30)
    await sim.stop("old")  # The handler gets 5 s to finish, so the replay starts at 35 s.
    await sim.node("new", agents=[release("new.py", new)])
    assert int(await result(web, turn)) == seconds


@simulated
async def test_sleeps_of_an_earlier_version_are_matched_without_their_places(sim, monkeypatch):
    async def work(ctx):
        for _ in range(4):
            await ctx.sleep(14 + ctx.rng.random() / 10)
            await ctx.step("poll", str)

    web = await sim.node("web")
    with monkeypatch.context() as patch:
        patch.setattr(CallSite, "stored", lambda *_, **__: [])
        await sim.node("old", agents=[planner(work)])
        turn = await start(web)
        await sim.sleep(30)
        await sim.stop("old")
    await sim.node("new", agents=[planner(work)])
    assert await result(web, turn) == "56"

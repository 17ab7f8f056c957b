"""The age, the stack and the limit of running handlers and timers."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from math import inf, nan
from typing import Any

import pytest

from agentbus import Agent, Context, Message, Node, every, on, rpc
from agentbus.errors import DeadlineExceeded, DefinitionError
from agentbus.middleware import deadline
from agentbus.runtime._behaviors._running_handlers import RunHistory, RunningHandler, RunningHandlers
from agentbus.testing import Simulation, SimulationDeadlock


class Nap(Message, package="ages"):
    seconds: float


async def query(seconds: float) -> None:
    await (asyncio.Event().wait() if seconds == inf else asyncio.sleep(seconds))


def sleeper(wait: Callable[[float], Awaitable[object]] = query, **options: Any) -> Agent:
    class Sleeper(Agent):
        @on(Nap, **options)
        async def nap(self, nap: Nap, ctx: Context) -> None:
            await wait(nap.seconds)

    return Sleeper()


def reports(node: Node) -> list[RunningHandler]:
    found: list[RunningHandler] = []
    node.bus.shared(RunningHandlers).on_stuck.append(found.append)
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "earlier", "limit_s"),
    [
        ({}, [0.01], 30),
        ({}, [0.5] * 100, 30),
        ({"concurrency": 4}, [0.01], 30),
        ({"durable": "naps"}, [0.01], 30),
        ({"durable": "naps"}, [0.01, 20.5], 95),
        ({}, [], 3600),
        ({"stuck_after_s": 5}, [], 5),
        ({"stuck_after_s": 200}, [0.01], 200),
    ],
)
def test_handler_is_stuck_once_after_its_limit(options: dict[str, Any], earlier: list[float], limit_s: int) -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[sleeper(**options)])
        found = reports(node)
        for seconds in (*earlier, inf):
            await node.publish(Nap(seconds=seconds), durable="durable" in options)
        await sim.sleep(sum(earlier) + limit_s - 1)
        assert not found
        await sim.sleep(10)
        assert [(run.agent, run.behavior, round(run.limit_s)) for run in found] == [("sleeper", "nap", limit_s)]
        assert found[0].age_s == pytest.approx(limit_s + 8, abs=1.1)

    Simulation(limit_s=5000).run(scenario)


@pytest.mark.parametrize("options", [{"stuck_after_s": inf}, {"middleware": (deadline(300),)}])
def test_declared_limit_overrides_the_history(options: dict[str, Any]) -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[sleeper(**options)])
        found = reports(node)
        for seconds in (0.01, inf):
            await node.publish(Nap(seconds=seconds))
        await sim.sleep(400)
        assert not found

    Simulation().run(scenario)


async def in_group(seconds: float) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(query(seconds))


async def in_gather(seconds: float) -> None:
    await asyncio.gather(query(0), query(seconds))


async def in_wait_for(seconds: float) -> None:
    await asyncio.wait_for(query(seconds), 1000)


async def in_shield(seconds: float) -> None:
    await asyncio.shield(query(seconds))


async def in_as_completed(seconds: float) -> None:
    for each in asyncio.as_completed([query(seconds)]):
        await each


async def in_timeout(seconds: float) -> None:
    async with asyncio.timeout(1000):
        await query(seconds)


async def in_generator(seconds: float) -> None:
    async def rows() -> AsyncIterator[None]:
        yield await query(seconds)

    async for _ in rows():
        pass


@pytest.mark.parametrize("wait", [query, in_group, in_gather, in_wait_for, in_shield, in_as_completed, in_generator])
def test_stack_leads_from_the_handler_to_the_waiting_line(wait: Callable[[float], Awaitable[None]]) -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[sleeper(wait)])
        await node.publish(Nap(seconds=5))
        await sim.sleep(0.1)
        (run,) = node.bus.shared(RunningHandlers).of("sleeper")
        assert run.stack()[0].endswith(" in nap")
        assert run.stack()[-1] == f"{__file__}:{query.__code__.co_firstlineno + 1} in query"
        await sim.sleep(5)
        assert not node.bus.shared(RunningHandlers).of()

    Simulation().run(scenario)


@pytest.mark.parametrize("wait", [in_wait_for, in_timeout])
def test_handler_within_its_own_timeout_is_only_reported_if_work_waits(
    wait: Callable[[float], Awaitable[None]],
) -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[sleeper(wait)])
        found = reports(node)
        for seconds in (0.01, inf):
            await node.publish(Nap(seconds=seconds))
        await sim.sleep(900)
        assert not found
        await node.publish(Nap(seconds=0))
        await sim.sleep(2)
        assert [run.overdue for run in found] == [False]

    Simulation().run(scenario)


@pytest.mark.parametrize(("outliers", "longest_s"), [(1, 0), (2, 300)])
def test_history_soon_forgets_a_single_outlier(outliers: int, longest_s: int) -> None:
    history = RunHistory()
    for _ in range(outliers):
        history.add_overdue(300, 0, 0)
    assert history.longest_s == 300
    history.advance(700, 700)
    assert history.longest_s == longest_s


@pytest.mark.parametrize(("cause", "counts"), [("hang", True), ("queue", False), ("call", False), ("calls", False)])
def test_timeout_counts_against_an_agent_only_if_its_own_code_hangs(cause: str, counts: bool) -> None:
    class Front(Agent):
        @rpc(Nap, Nap)
        async def answer(self, nap: Nap, ctx: Context) -> Nap:
            if cause == "call":
                await ctx.request(nap, Nap, to="stubborn")
            elif cause == "calls":
                await asyncio.gather(ctx.request(nap, Nap, to="stubborn"))
            await query(inf if cause == "hang" else 0.3)
            return nap

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Front(), Stubborn()])
        calls = (node.request(Nap(seconds=10), Nap, to="front", timeout_s=2) for _ in range(10))
        await asyncio.gather(*calls, return_exceptions=True)
        await sim.sleep(1)
        counters = node.agent_statistics("front").behaviors["answer"]
        assert counters.expired
        assert bool(counters.overdue) == counts

    Simulation().run(scenario)


class Stubborn(Agent):
    @rpc(Nap, Nap)
    async def answer(self, nap: Nap, ctx: Context) -> Nap:
        with suppress(asyncio.CancelledError):
            await query(nap.seconds)
            return nap
        await query(nap.seconds)
        return nap


def test_request_is_stuck_only_after_its_deadline_and_its_caller_is_not() -> None:
    async def scenario(sim: Simulation) -> None:
        async def ask(seconds: float) -> None:
            with suppress(DeadlineExceeded):
                await node.request(Nap(seconds=seconds), Nap, timeout_s=100)

        node = await sim.node("a", agents=[sleeper(ask), Stubborn()])
        found = reports(node)
        for seconds in (0.01, inf):
            await node.publish(Nap(seconds=seconds))
        await sim.sleep(105)
        assert not found
        await sim.sleep(10)
        assert [(run.agent, run.kind) for run in found] == [("stubborn", "request")]

    Simulation().run(scenario)


def test_timer_is_stuck_only_if_one_tick_lasts() -> None:
    class Poller(Agent):
        @every(1.0)
        async def poll(self, ctx: Context) -> None:
            await query(2 if ctx.now() < 100 else inf)

    async def scenario(sim: Simulation) -> None:
        found = reports(await sim.node("a", agents=[Poller()]))
        await sim.until(lambda: found, timeout_s=135, every_s=1)
        assert sim.now() > 130
        assert [(run.behavior, run.kind) for run in found] == [("poll", "timer")]

    Simulation().run(scenario)


def test_sampling_does_not_hide_a_deadlock() -> None:
    async def scenario(sim: Simulation) -> None:
        await (await sim.node("a", agents=[sleeper()])).publish(Nap(seconds=inf))
        await query(inf)

    with pytest.raises(SimulationDeadlock):
        Simulation().run(scenario)


def test_history_forgets_a_long_run_only_after_days_with_other_runs() -> None:
    history = RunHistory()
    history.advance(0, 0)
    history.add(600)
    for now, handled, longest_s in ((1e5, 1, 600), (2e5, 2, 600), (3e5, 200, 600), (4e5, 400, 0)):
        history.advance(now, handled)
        assert history.longest_s == longest_s


@pytest.mark.parametrize("seconds", [0, -1, nan, "60", True])
def test_stuck_after_s_must_be_positive(seconds: object) -> None:
    with pytest.raises(DefinitionError, match="stuck_after_s="):
        sleeper(stuck_after_s=seconds)

"""What lives as long as its agent: one task for hooks and lifespans, and loops beside the agent. In virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from itertools import pairwise
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from structlog.testing import capture_logs

from agentbus import Agent, Busy, Context, Node, Supervision, lifespan, on_start, on_stop, rpc
from agentbus.errors import AgentStopped, NotConnected
from agentbus.messaging._durable import _realm_event_history
from agentbus.runtime._lifecycle._agent_runner import HOOK_S
from agentbus.testing import Simulation
from tests.virtual_loop import run_virtually

ASK = StringValue()


def simulated(scenario: Callable[[Simulation], Awaitable[None]]) -> list[Any]:
    """Runs a scenario; what was logged."""
    sim = Simulation(seed=1)
    sim.run(scenario)  # type: ignore[arg-type]
    return list(sim.logs)


def failures(logs: list[Any]) -> dict[str, str]:
    return {entry["behavior"]: entry["error"] for entry in logs if entry["event"] == "behavior failed"}


class Scope:
    """Has the rule of anyio's cancel scopes: only the task that entered one can leave it."""

    def __init__(self, said: list[str], name: str) -> None:
        self.said, self.name = said, name

    async def __aenter__(self) -> None:
        self.opener = asyncio.current_task()
        self.said.append(f"open {self.name}")

    async def __aexit__(self, *_: object) -> None:
        assert asyncio.current_task() is self.opener
        await asyncio.sleep(0.1)
        self.said.append(f"close {self.name}")


class Client(Agent):
    """Opens two scopes for its life and one by its hooks."""

    def __init__(self, said: list[str]) -> None:
        self.said = said
        self.manual = Scope(said, "hook")

    @lifespan
    async def first(self, ctx: Context) -> AsyncIterator[None]:
        async with Scope(self.said, "first"):
            yield

    @lifespan
    async def second(self, ctx: Context) -> AsyncIterator[None]:
        async with Scope(self.said, "second"):
            yield

    @on_start
    async def start(self, ctx: Context) -> None:
        await self.manual.__aenter__()

    @on_stop
    async def stop(self, ctx: Context) -> None:
        await self.manual.__aexit__()


ONE_LIFE = ["open first", "open second", "open hook", "close hook", "close second", "close first"]


def test_hooks_and_lifespans_run_in_one_task_and_end_in_reverse_order() -> None:
    said: list[str] = []

    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Client(said)])
        assert said == ONE_LIFE[:3]

    assert not failures(simulated(scenario))
    assert said == ONE_LIFE


def test_an_agent_without_hooks_has_no_task() -> None:
    class Idle(Agent):
        @rpc(StringValue, StringValue)
        async def answer(self, ask: StringValue, ctx: Context) -> StringValue:
            return ask

    class Starting(Agent):
        @on_start
        async def start(self, ctx: Context) -> None: ...

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Idle()])
        before = len(asyncio.all_tasks())
        await node.add(Idle(), name="another")
        await node.add(Starting())
        await sim.sleep(0.1)
        assert len(asyncio.all_tasks()) == before

    simulated(scenario)


def test_a_restart_ends_the_lifespans_and_begins_them_again() -> None:
    said: list[str] = []

    class Failing(Client):
        supervision = Supervision()

        @rpc(StringValue, StringValue)
        async def fail(self, ask: StringValue, ctx: Context) -> StringValue:
            raise ValueError("boom")

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Failing(said)])
        with suppress(Exception):
            await node.request(ASK, StringValue, to="failing")
        await sim.sleep(1.0)
        assert node.statistics().agents["failing"].restarts == 1

    simulated(scenario)
    assert said == ONE_LIFE * 2


def test_a_failure_before_the_yield_is_a_failure_to_start_and_closes_what_was_open() -> None:
    said: list[str] = []

    class Failing(Client):
        supervision = Supervision(max_restarts=1)

        @lifespan
        async def third(self, ctx: Context) -> AsyncIterator[None]:
            raise ValueError("no server there")
            yield

    async def scenario(sim: Simulation) -> None:
        with pytest.raises(AgentStopped, match="could not start: ValueError: no server there"):
            await sim.node("a", agents=[Failing(said)])

    logs = simulated(scenario)
    assert said == ["open first", "open second", "close second", "close first"] * 2
    assert failures(logs) == {"third": "ValueError: no server there"}


def test_a_start_that_takes_too_long_names_the_method() -> None:
    class Slow(Agent):
        supervision = Supervision(max_restarts=0, start_s=2.0)

        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            await asyncio.sleep(3.0)
            yield

    async def scenario(sim: Simulation) -> None:
        with pytest.raises(AgentStopped, match=r"connect was not done within 2 s, see Supervision\(start_s"):
            await sim.node("a", agents=[Slow()])
        assert 2.0 <= sim.now() < 2.5

    simulated(scenario)


@pytest.mark.slow
def test_a_start_that_is_cancelled_closes_what_was_open() -> None:
    said: list[str] = []

    class Slow(Client):
        @lifespan
        async def third(self, ctx: Context) -> AsyncIterator[None]:
            await asyncio.sleep(30.0)
            yield

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a")
        adding = asyncio.create_task(node.add(Slow(said)))
        await sim.sleep(1.0)
        adding.cancel()
        await asyncio.wait([adding])
        assert adding.cancelled()
        assert sim.now() < 2.0

    simulated(scenario)
    assert said == ["open first", "open second", "close second", "close first"]


def test_lifespans_that_end_badly_are_reported_and_the_others_end() -> None:
    said: list[str] = []

    class Bad(Client):
        @lifespan
        async def raises(self, ctx: Context) -> AsyncIterator[None]:
            yield
            raise ValueError("lost")

        @lifespan
        async def yields_twice(self, ctx: Context) -> AsyncIterator[None]:
            yield
            yield

        @lifespan
        async def hangs(self, ctx: Context) -> AsyncIterator[None]:
            yield
            await asyncio.Event().wait()

    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Bad(said)])

    assert failures(simulated(scenario)) == {
        "hangs": f"TimeoutError: not done within {HOOK_S:g} s",
        "yields_twice": "RuntimeError: yields_twice yielded twice. A @lifespan must yield once, "
        "and its agent runs during that yield.",
        "raises": "ValueError: lost",
    }
    assert said == ONE_LIFE


def test_a_lifespan_without_its_yield_does_not_start() -> None:
    class Never(Agent):
        supervision = Supervision(max_restarts=0)

        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            if ctx.me == "another":
                yield

    async def scenario(sim: Simulation) -> None:
        with pytest.raises(AgentStopped, match="connect ended without its `yield`"):
            await sim.node("a", agents=[Never()])

    simulated(scenario)


def test_a_lifespan_that_ignores_its_cancellation_is_left_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agentbus.runtime._lifecycle._agent_runner.HOOK_S", 0.05)

    class Stubborn(Agent):
        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            yield
            while True:
                with suppress(BaseException):
                    await asyncio.sleep(0.01)

    said: list[str] = []

    async def main() -> None:
        async with Node("memory://stubborn", agents=[Stubborn(), Client(said)]):
            pass

    with capture_logs() as logs:
        run_virtually(main())
    left = [entry["behavior"] for entry in logs if "ignores its cancellation" in entry["event"]]
    assert left == ["stubborn.connect"]
    assert said[:3] == ONE_LIFE[:3]


def test_a_client_that_ends_before_its_agent_restarts_it() -> None:
    lives: list[int] = []

    class Fragile(Agent):
        @lifespan
        async def outer(self, ctx: Context) -> AsyncIterator[None]:
            yield
            lives.append(-1)

        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            async with asyncio.TaskGroup() as group:
                lives.append(1)
                if len(lives) == 1:
                    group.create_task(self.lose(ctx))
                yield

        async def lose(self, ctx: Context) -> None:
            await asyncio.sleep(1.0)
            raise ConnectionResetError("the server is gone")

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Fragile()])
        await sim.sleep(2.0)
        assert node.statistics().agents["fragile"].restarts == 1
        assert lives == [1, -1, 1]

    logs = simulated(scenario)
    assert list(failures(logs)) == ["connect"]
    assert lives == [1, -1, 1, -1]


def test_a_stray_cancellation_of_that_task_restarts_the_agent() -> None:
    class Careless(Agent):
        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            self.task = asyncio.current_task()
            yield

    careless = Careless()

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[careless])
        assert careless.task is not None
        careless.task.cancel()
        await sim.sleep(1.0)
        assert node.statistics().agents["careless"].restarts == 1

    simulated(scenario)


def test_a_stray_cancellation_and_a_failure_at_once_restart_the_agent_once() -> None:
    class Careless(Agent):
        supervision = Supervision()

        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            self.task = asyncio.current_task()
            yield

        @rpc(StringValue, StringValue)
        async def fail(self, ask: StringValue, ctx: Context) -> StringValue:
            assert self.task is not None
            self.task.cancel()
            raise ValueError("boom")

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Careless()])
        with suppress(Exception):
            await node.request(ASK, StringValue, to="careless")
        await sim.sleep(1.0)
        assert node.statistics().agents["careless"].restarts == 1

    simulated(scenario)


def test_a_program_that_forgets_to_stop_its_node_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    # If this timer fires while the loop closes, its task never runs, and Python's warning fails a later test.
    monkeypatch.setattr(_realm_event_history, "COLLECT_S", 60.0)
    said: list[str] = []

    async def main() -> None:
        await Node("memory://forgotten", agents=[Client(said)]).start()

    asyncio.run(main())
    assert said[:3] == ONE_LIFE[:3]


def test_a_crash_runs_nothing_after_the_yield() -> None:
    said: list[str] = []

    class Plain(Agent):
        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            try:
                yield
                said.append("after")
            finally:
                said.append("finally")

    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Plain()])
        sim.crash("a")
        await sim.sleep(1.0)

    simulated(scenario)
    assert said == ["finally"]


# -- loops beside the agent --------------------------------------------------------------------------------------------


class Loop(Agent):
    """Does what it is given as its own loop."""

    def __init__(self, act: Callable[[Context], Awaitable[None]]) -> None:
        self.act = act

    @lifespan
    async def run(self, ctx: Context) -> None:
        await self.act(ctx)

    @rpc(StringValue, StringValue)
    async def answer(self, ask: StringValue, ctx: Context) -> StringValue:
        return StringValue(value=ctx.me)


def test_a_loop_runs_beside_its_agent_and_is_cancelled_with_it() -> None:
    said: list[str] = []

    async def serve(ctx: Context) -> None:
        said.append((await ctx.request(ASK, StringValue, to="loop")).value)
        try:
            await asyncio.Event().wait()
        finally:
            said.append("over")

    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Loop(serve)])
        await sim.sleep(10.0)
        assert said == ["loop"]

    simulated(scenario)
    assert said == ["loop", "over"]


@pytest.mark.parametrize("runs_s", [0.0, 5.0])
def test_a_node_ends_with_a_loop_that_returns(runs_s: float) -> None:
    async def serve(ctx: Context) -> None:
        await asyncio.sleep(runs_s)

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Loop(serve), Client([])])
        await node.run()
        assert runs_s <= sim.now() < runs_s + 1.0

    simulated(scenario)


def test_a_loop_that_fails_begins_again_and_the_agent_is_given_up_in_the_end() -> None:
    begun: list[float] = []

    async def serve(ctx: Context) -> None:
        begun.append(ctx.now())
        await asyncio.sleep(1.0)
        raise OSError("address in use")

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a")
        await node.add(Loop(serve), supervision=Supervision(on_failure="resume"))
        with pytest.raises(AgentStopped, match="address in use"):
            await node.run()
        assert node.statistics().agents["loop"].restarts == 0

    simulated(scenario)
    assert [round(after - before, 3) for before, after in pairwise(begun)] == [1.0, 1.1, 1.2]


def test_a_loop_that_fails_restarts_an_agent_that_is_to_be_restarted() -> None:
    begun: list[str] = []

    class Restarted(Loop):
        supervision = Supervision()

    async def serve(ctx: Context) -> None:
        begun.append(ctx.me)
        if len(begun) < 3:
            raise ValueError("boom")
        await asyncio.Event().wait()

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Restarted(serve)])
        await sim.sleep(1.0)
        assert node.statistics().agents["restarted"].restarts == 2
        assert (await node.request(ASK, StringValue, to="restarted")).value == "restarted"

    simulated(scenario)
    assert len(begun) == 3


def test_an_external_cause_ends_no_loop_for_good() -> None:
    begun: list[float] = []

    async def serve(ctx: Context) -> None:
        begun.append(ctx.now())
        if len(begun) < 10:
            raise NotConnected("the broker is away")
        await asyncio.Event().wait()

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents=[Loop(serve)])
        await sim.sleep(120.0)
        assert node.statistics().agents["loop"].restarts == 0

    simulated(scenario)
    assert len(begun) == 10


def test_a_loop_may_stop_its_own_node() -> None:
    async def serve(ctx: Context) -> None:
        await nodes[0].stop()
        raise Busy("not reported as a failure of the agent")

    nodes: list[Node] = []

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a")
        nodes.append(node)
        await node.add(Loop(serve))
        await node.run()

    simulated(scenario)

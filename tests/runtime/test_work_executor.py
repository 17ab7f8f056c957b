"""`ctx.work`: functions outside the event loop, one at a time for each agent."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Busy, Context, Node, Supervision, on_start, rpc
from agentbus.errors import DefinitionError
from agentbus.runtime._work._work_executor import WorkSlots
from agentbus.testing import Simulation
from harness.waiting import turns, until

from . import functions

ASK = StringValue()
ROOT = Path(__file__).parents[2]


class Worker(Agent):
    """Keeps a context for the test, and works when it is asked."""

    def __init__(self, act: Callable[[Context], Awaitable[object]] | None = None) -> None:
        self.act = act

    @on_start
    async def start(self, ctx: Context) -> None:
        self.ctx = ctx

    @rpc(StringValue, StringValue, concurrency=8)
    async def work(self, ask: StringValue, ctx: Context) -> StringValue:
        assert self.act is not None
        return StringValue(value=str(await self.act(ctx)))


@pytest.mark.parametrize("process", [False, True])
async def test_a_function_returns_and_raises_as_it_does_anywhere(url: str, process: bool) -> None:
    worker = Worker()
    async with Node(url, agents=[worker]):
        work = partial(worker.ctx.work, process=process)
        assert await work(functions.square, 3.0) == 9.0
        assert await work(partial(functions.square, number=4.0)) == 16.0
        assert await work(functions.count, 3) == [0, 1, 2]
        assert (await work(functions.process_id) == os.getpid()) is not process
        with pytest.raises(functions.Own, match="as it is"):
            await work(functions.fail)
        with pytest.raises(Exception, match="onetwo"):
            await work(functions.fail_oddly)


async def test_threads_take_short_turns_while_a_function_runs_in_one(url: str) -> None:
    worker = Worker()
    before = sys.getswitchinterval()
    async with Node(url, agents=[worker]):
        assert await worker.ctx.work(sys.getswitchinterval) < before
        assert sys.getswitchinterval() == before


async def test_contextvars_are_copied_into_the_thread(url: str) -> None:
    worker = Worker()
    async with Node(url, agents=[worker]):
        functions.SEEN.set("this")
        assert await worker.ctx.work(functions.seen) == "this"


@pytest.mark.parametrize(
    ("function", "args", "process", "said"),
    [
        (functions.asynchronous, (), False, r"asynchronous is async, .*: write `await asynchronous\(\.\.\.\)`"),
        (partial(functions.asynchronous), (), True, "asynchronous is async"),
        (lambda *_: functions.asynchronous(), (), False, "returned a coroutine: await it directly"),
        (9.0, (), False, "not a float: write `ctx.work"),
        (lambda: 1, (), True, "<lambda> can't be sent to a process: .*: give .* a function from the top of a module"),
        (functions.square, (threading.Lock(),), True, "square can't be sent to a process: .*lock"),
        (functions.a_lock, (), True, "the result of a_lock can't be sent back .* Return plain values"),
    ],
)
async def test_what_cannot_run_is_told_at_once(
    url: str, function: Any, args: tuple[Any, ...], process: bool, said: str
) -> None:
    worker = Worker()
    async with Node(url, agents=[worker]):
        with pytest.raises(TypeError, match=said):
            await worker.ctx.work(function, *args, process=process)
        assert await worker.ctx.work(functions.square, 2.0) == 4.0


@pytest.mark.slow
async def test_a_killed_process_is_told_and_replaced(url: str) -> None:
    worker = Worker()
    async with Node(url, agents=[worker]):
        work = partial(worker.ctx.work, process=True)
        first = await work(functions.process_id)
        assert await work(functions.process_id) == first
        with pytest.raises(ChildProcessError, match=r"ran die has ended by SIGKILL .*: if memory ran out"):
            await work(functions.die)
        assert await work(functions.process_id) != first


async def test_a_work_limit_that_is_none_is_told(url: str) -> None:
    class Odd(Worker):
        work_limit = 0

    worker = Odd()
    async with Node(url, agents=[worker]):
        with pytest.raises(DefinitionError, match="work_limit=0: use a whole number from 1"):
            await worker.ctx.work(functions.square, 1.0)


async def test_a_thread_keeps_its_place_when_its_caller_is_cancelled_and_its_agent_restarted(
    url: str, tmp_path: Path
) -> None:
    class Restarted(Worker):
        supervision = Supervision()

        @rpc(ASK.__class__, StringValue)
        async def work(self, ask: StringValue, ctx: Context) -> StringValue:
            raise ValueError("boom")

    worker = Restarted()
    async with Node(url, agents=[worker]) as node:
        first = asyncio.create_task(worker.ctx.work(functions.hold, str(tmp_path), "first"))
        await until((tmp_path / "first.runs").exists)
        first.cancel()
        await asyncio.wait([first])
        with pytest.raises(Exception, match="boom"):
            await node.request(ASK, StringValue, to="restarted")
        await until(lambda: node.statistics().agents["restarted"].state == "running")
        second = asyncio.create_task(worker.ctx.work(functions.hold, str(tmp_path), "second"))
        await turns()
        assert not (tmp_path / "second.runs").exists()
        (tmp_path / "first.release").touch()
        await until((tmp_path / "second.runs").exists)
        assert (tmp_path / "first.over").exists()
        (tmp_path / "second.release").touch()
        await second


async def test_a_process_is_interrupted_with_its_caller(url: str, tmp_path: Path) -> None:
    worker = Worker()
    async with Node(url, agents=[worker]):
        held = asyncio.create_task(worker.ctx.work(functions.hold, str(tmp_path), "it", process=True))
        await until((tmp_path / "it.runs").exists)
        held.cancel()
        assert await worker.ctx.work(functions.square, 2.0) == 4.0
        assert (tmp_path / "it.over").exists()


# -- in virtual time ---------------------------------------------------------------------------------------------------


def test_a_simulation_runs_it_inline_and_lets_its_time_pass() -> None:
    async def scenario(sim: Simulation) -> None:
        worker = Worker()
        await sim.node("a", agents=[worker])
        began = sim.now()
        assert await worker.ctx.work(threading.get_ident, takes_s=4.0) == threading.get_ident()
        assert sim.now() - began == 4.0
        with pytest.raises(TypeError, match="can't be sent to a process"):
            await worker.ctx.work(lambda: 1, process=True)
        with pytest.raises(TypeError, match="takes_s=-1"):
            await worker.ctx.work(functions.square, 1.0, takes_s=-1)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(("limit", "took_s"), [(1, 6.0), (2, 4.0), (3, 2.0)])
def test_one_function_runs_at_a_time_or_as_many_as_the_agent_says(limit: int, took_s: float) -> None:
    class Limited(Worker):
        work_limit = limit

    async def scenario(sim: Simulation) -> None:
        worker = Limited()
        await sim.node("a", agents=[worker])
        began = sim.now()
        await asyncio.gather(*(worker.ctx.work(functions.square, 1.0, takes_s=2.0) for _ in range(3)))
        assert sim.now() - began == took_s

    Simulation(seed=1).run(scenario)


def test_a_call_waits_until_the_deadline_of_its_request_and_is_refused_then() -> None:
    async def act(ctx: Context) -> None:
        await ctx.work(functions.square, 1.0, takes_s=10.0)

    async def scenario(sim: Simulation) -> None:
        worker = Worker(act)
        node = await sim.node("a", agents=[worker])
        first = asyncio.create_task(worker.ctx.work(functions.square, 1.0, takes_s=10.0))
        began = sim.now()
        with pytest.raises(Busy, match=r"'worker' has reached its limit of functions in ctx.work \(1\)"):
            await node.request(ASK, StringValue, to="worker", timeout_s=3.0)
        assert sim.now() - began == pytest.approx(3.0, abs=0.1)
        await first
        assert await worker.ctx.work(functions.square, 3.0) == 9.0

    Simulation(seed=1).run(scenario)


def test_a_cancelled_function_keeps_its_place_in_virtual_time() -> None:
    async def scenario(sim: Simulation) -> None:
        worker = Worker()
        await sim.node("a", agents=[worker])
        began = sim.now()
        first = asyncio.create_task(worker.ctx.work(functions.square, 1.0, takes_s=5.0))
        await sim.sleep(1.0)
        first.cancel()
        await worker.ctx.work(functions.square, 1.0, takes_s=1.0)
        assert sim.now() - began == 6.0

    Simulation(seed=1).run(scenario)


def test_an_agent_that_is_removed_and_added_again_waits_for_its_old_function() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a")
        first, second = Worker(), Worker()
        await node.add(first)
        began = sim.now()
        left = asyncio.create_task(first.ctx.work(functions.square, 1.0, takes_s=5.0))
        await node.remove("worker")
        await node.add(second)
        await second.ctx.work(functions.square, 1.0, takes_s=1.0)
        assert sim.now() - began == 6.0
        await left

    Simulation(seed=1).run(scenario)


async def test_places_are_given_in_order_also_when_some_give_up() -> None:
    places, got = WorkSlots(), list[int]()

    async def take(number: int) -> None:
        await places.take(1)
        got.append(number)

    await take(0)
    waiting = [asyncio.create_task(take(number)) for number in range(1, 5)]
    await turns()
    waiting[1].cancel()
    places.free()
    waiting[0].cancel()  # its place has come in the same turn
    await turns()
    assert got == [0, 3]
    places.free()
    await turns()
    assert got == [0, 3, 4]
    places.free()
    assert places.taken == 0


# -- the end of a program ----------------------------------------------------------------------------------------------

PROGRAM = """
import asyncio, sys
from agentbus import Agent, Context, Node, every
from tests.runtime import functions

class Endless(Agent):
    @every(1000.0, immediately=True)
    async def go(self, ctx: Context) -> None:
        await ctx.work(functions.hold, sys.argv[1], "it", process=sys.argv[2] == "process")

async def main() -> None:
    async with Node("memory://endless", agents=[Endless()], drain_s=0.1) as node:
        await node.run()

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("where", ["thread", "process"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_program_ends_though_a_function_runs(where: str, number: int, tmp_path: Path) -> None:
    """The signal goes to all its processes, as from a terminal."""
    program = subprocess.Popen(
        [sys.executable, "-c", PROGRAM, str(tmp_path), where],
        cwd=ROOT,
        stderr=subprocess.PIPE,
        start_new_session=True,
    )
    asyncio.run(until((tmp_path / "it.runs").exists))
    os.killpg(program.pid, number)
    _, errors = program.communicate(timeout=60.0)
    assert program.returncode == 0, errors.decode()
    assert b"Traceback" not in errors
    if where == "process":
        asyncio.run(until((tmp_path / "it.over").exists))


@pytest.mark.slow
def test_a_process_ends_when_its_program_is_killed(tmp_path: Path) -> None:
    program = subprocess.Popen(
        [sys.executable, "-c", PROGRAM, str(tmp_path), "process"], cwd=ROOT, stderr=subprocess.DEVNULL
    )
    asyncio.run(until((tmp_path / "it.runs").exists))
    program.kill()
    program.wait()
    asyncio.run(until((tmp_path / "it.over").exists))


@pytest.mark.extended
def test_a_program_without_the_usual_guard_is_told(tmp_path: Path) -> None:
    script = tmp_path / "program.py"
    script.write_text(
        """
import asyncio
from agentbus import Agent, Context, Node, on_start

def square(number): return number * number

class Computing(Agent):
    @on_start
    async def start(self, ctx: Context) -> None:
        try:
            print(await ctx.work(square, 3, process=True))
        except ImportError as error:
            print(error)

async def main():
    async with Node("memory://unguarded", agents=[Computing()]): pass

asyncio.run(main())
"""
    )
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    run = partial(subprocess.run, capture_output=True, text=True, env=environment, timeout=60.0)
    told = run([sys.executable, str(script)])
    assert "Guard the code that starts the program with `if __name__ == '__main__':`" in told.stdout
    script.write_text(
        script.read_text().replace("asyncio.run(main())", "if __name__ == '__main__': asyncio.run(main())")
    )
    assert run([sys.executable, str(script)]).stdout == "9\n"

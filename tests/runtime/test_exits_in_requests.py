"""`sys.exit` in a request or a job ends its own process, and the caller does not carry it to all other processes."""

import asyncio
import sys
from contextlib import AsyncExitStack
from random import Random

import pytest
from google.protobuf.wrappers_pb2 import Int64Value
from structlog.testing import capture_logs

from agentbus import Agent, Node, cooperative
from agentbus.errors import AllFailed, HandlerFailed, NoBids
from agentbus.runtime._run_entry_point import on_best_loop
from agentbus.testing import Simulation
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from tests.runtime.test_exits import directly, run_until_exit
from tests.runtime.test_unusual_exceptions import agents_that_await, call
from tests.virtual_loop import VirtualLoop


def outcome_and_exits(kind, work, workers):
    """Call the workers. The event loop continues after each exit, because it stands for all processes."""

    async def main():
        broker = MemoryBroker(rng=Random(0))
        async with AsyncExitStack() as nodes:
            for number in range(workers):
                agents = {f"worker{number or ''}": agents_that_await(work)[kind]()}
                node = Node(transport=MemoryTransport(broker), agents=agents, clock=loop.time, seed=number)
                await nodes.enter_async_context(node)
            [outcome] = await asyncio.gather(call(node, kind), return_exceptions=True)
            return outcome

    codes = []
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        loop = runner.get_loop()
        task = loop.create_task(main())
        while not task.done():
            try:
                loop.run_until_complete(task)
            except SystemExit as raised:
                codes.append(raised.code)
    return task.result(), codes


@pytest.mark.parametrize("kind", ["Request", "Stream", "EntityRequest"])
def test_exit_in_a_request_is_logged_and_not_retryable(kind):
    with capture_logs() as logs:
        error, codes = outcome_and_exits(kind, directly, workers=1)
    assert isinstance(error, HandlerFailed)
    assert (error.error_type, error.retryable, codes) == ("SystemExit", False, [7])
    assert sum("sys.exit" in entry["event"] for entry in logs) == 1


@pytest.mark.parametrize("workers", [1, 2, 5])
def test_exit_in_a_job_ends_at_most_three_workers(workers):
    error, codes = outcome_and_exits("Job", directly, workers)
    assert isinstance(error, AllFailed)
    assert not error.retryable
    assert codes == [7] * min(workers, 3)


def test_job_continues_elsewhere_if_only_one_worker_exits():
    is_broken = iter([True, False])

    async def work():
        if next(is_broken):
            sys.exit(7)
        return Int64Value(value=1)

    assert outcome_and_exits("Job", work, workers=2) == (Int64Value(value=1), [7])


def test_exit_in_a_cost_function_only_refuses_the_job():
    class Worker(Agent):
        @cooperative(Int64Value, Int64Value)
        async def handle(self, number, ctx):
            return number

        @handle.cost
        def cost(self, number):
            sys.exit(7)

    async def scenario(sim):
        with pytest.raises(NoBids, match="SystemExit"):
            await call(await sim.node("a", agents=[Worker()]), "Job")

    Simulation().run(scenario)


def test_exit_in_a_live_event_is_logged():
    with capture_logs() as logs:
        run_until_exit(on_best_loop, directly)
    assert [entry["behavior"] for entry in logs if "sys.exit" in entry["event"]] == ["take"]

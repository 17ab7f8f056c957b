"""The stop hooks run after `sys.exit`, however often and in whichever task it is called."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Node, on, on_stop
from agentbus.messaging._durable._delivery_attempt_store import AttemptStore
from agentbus.runtime._run_entry_point import on_best_loop


async def directly():
    sys.exit(7)


async def in_gather():
    await asyncio.gather(directly(), asyncio.Event().wait())


async def in_task():
    try:
        await asyncio.create_task(directly())
    finally:
        await asyncio.sleep(0)


async def in_task_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(directly())


async def in_grandchild():
    await asyncio.gather(in_task())


async def in_thread():
    await asyncio.to_thread(sys.exit, 7)


async def in_thread_of_child():
    await asyncio.gather(in_thread())


IN_CHILD_TASKS = [in_task, in_gather, in_task_group, in_grandchild]


def run_until_exit(run_loop, leave, durable=None):
    """Send three events to a handler that awaits `leave`. Return its number of failures, as seen by the stop hook."""
    failures = []

    class Quitter(Agent):
        @on(Int64Value, durable=durable, concurrency=1)
        async def take(self, number, ctx):
            await leave()

        @on_stop
        async def stopped(self, ctx):
            failures.append(self.node.cells["quitter"].workers["take"].counters.failed)

    async def main():
        quitter = Quitter()
        quitter.node = node = Node("memory://", agents=[quitter])
        async with node, asyncio.timeout(10):
            for number in range(3):
                await node.publish(Int64Value(value=number), durable=bool(durable))
            await asyncio.Event().wait()

    with ThreadPoolExecutor() as thread, pytest.raises(SystemExit, match="7"):
        thread.submit(run_loop, main()).result()
    return failures


@pytest.mark.parametrize("leave", [directly, in_thread, *IN_CHILD_TASKS])
def test_further_exits_do_not_skip_the_stop_hook(leave):
    assert run_until_exit(on_best_loop, leave)


def test_further_exits_do_not_skip_the_stop_hook_in_the_programs_own_loop():
    assert run_until_exit(asyncio.run, directly)


def test_exit_ends_a_node_that_was_started_after_an_earlier_exit():
    def run_after_exit(main):
        try:
            sys.exit(1)
        except SystemExit:
            asyncio.run(main)

    assert run_until_exit(run_after_exit, directly)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("run_loop", [asyncio.run, on_best_loop])
@pytest.mark.parametrize("leave", [in_thread, in_thread_of_child, *IN_CHILD_TASKS])
def test_exit_in_a_child_is_a_failure_of_the_durable_handler(run_loop, leave, monkeypatch):
    save, charged = AttemptStore.save, []

    async def observed(store, job, attempts):
        await save(store, job, attempts)
        charged.append(attempts.charged)

    monkeypatch.setattr(AttemptStore, "save", observed)
    assert run_until_exit(run_loop, leave, durable="quitter") == [1]
    assert charged == [1]

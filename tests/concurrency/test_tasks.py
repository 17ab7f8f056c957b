"""Owned tasks end with their owner, and their errors are reported at once."""

import asyncio
from contextlib import suppress
from contextvars import Context, ContextVar

import pytest

from agentbus._concurrency._tasks import (
    OwnedTasks,
    background,
    cancel,
    cancel_and_wait,
    race,
    shielded,
    spawn,
    wait_for_event,
)
from agentbus.testing import BackgroundFailed, Simulation


async def fail():
    raise KeyError("broken")


async def forever():
    await asyncio.Event().wait()


async def test_spawn_logs_a_failure_while_the_task_is_still_referenced(caplog):
    task = spawn(fail(), "writer")
    await asyncio.wait([task])
    (record,) = caplog.records
    assert (record.levelname, record.message) == ("ERROR", "the task 'writer' failed")
    assert record.exc_info[1] is task.exception()


@pytest.mark.parametrize(("expected", "lines"), [(LookupError, 0), ((OSError, KeyError), 0), (OSError, 1)])
async def test_spawn_fails_waiting_calls_and_logs_only_unexpected_errors(caplog, expected, lines):
    call = asyncio.Future()
    spawn(fail(), "writer", expected=expected, on_failure=call.set_exception)
    with pytest.raises(KeyError):
        await call
    assert len(caplog.records) == lines


async def test_shielded_gives_an_error_to_the_remaining_caller_and_does_not_log_it(caplog):
    shared = asyncio.Future()
    leaving, staying = (asyncio.create_task(shielded(shared)) for _ in range(2))
    await asyncio.sleep(0)
    await cancel_and_wait(leaving)
    shared.set_exception(KeyError("broken"))
    with pytest.raises(KeyError):
        await staying
    assert caplog.records == []


def test_spawn_fails_a_simulation():
    async def scenario(_):
        await asyncio.wait([spawn(fail(), "writer")])

    with pytest.raises(BackgroundFailed, match="'writer' failed: KeyError"):
        Simulation(seed=1).run(scenario)


async def test_spawn_uses_the_given_context():
    variable = ContextVar("variable", default="unset")
    variable.set("set")

    async def read():
        return variable.get()

    assert [await spawn(read(), "copy"), await spawn(read(), "empty", context=Context())] == ["set", "unset"]


async def test_cancel_takes_tasks_timers_and_none_and_is_no_failure(caplog):
    failures = []
    task = spawn(forever(), "idle", on_failure=failures.append)
    timer = asyncio.get_running_loop().call_later(60, list)
    cancel(task, None, timer)
    await asyncio.wait([task])
    assert (task.cancelled(), timer.cancelled(), failures, caplog.records) == (True, True, [], [])


async def test_cancel_and_wait_skips_its_caller_and_a_failed_cleanup_is_logged(caplog):
    async def bad_cleanup():
        try:
            await forever()
        finally:
            await fail()

    task = spawn(bad_cleanup(), "cleanup")
    await asyncio.sleep(0)
    await cancel_and_wait(None, asyncio.current_task(), task)
    assert caplog.messages == ["the task 'cleanup' failed"]


@pytest.mark.parametrize(("repeat_s", "ended_s"), [(None, 10), (2, 2)])
def test_cancel_and_wait_repeats_a_cancellation_only_on_request(repeat_s, ended_s):
    async def stubborn():
        with suppress(asyncio.CancelledError):
            await forever()
        await asyncio.sleep(10)

    async def scenario(_):
        task = spawn(stubborn(), "stubborn")
        await asyncio.sleep(0)
        await cancel_and_wait(task, repeat_s=repeat_s)
        return asyncio.get_running_loop().time()

    assert Simulation(seed=1).run(scenario) == ended_s


async def test_owned_tasks_survive_a_sibling_and_end_with_the_block():
    async with OwnedTasks() as tasks:
        first, failing, last = (tasks.spawn(work(), "work") for work in (forever, fail, forever))
        await asyncio.wait([failing])
        assert list(tasks) == [first, last]
    assert (first.cancelled(), last.cancelled(), len(tasks)) == (True, True, 0)


async def test_background_raises_the_error_of_the_block_unwrapped():
    task = None
    with pytest.raises(KeyError):
        async with background(forever(), "idle") as task:
            await fail()
    assert task is not None
    assert task.cancelled()


async def test_race_gives_the_first_outcome_and_leaves_no_task(caplog):
    before = asyncio.all_tasks()
    assert await race(forever(), asyncio.sleep(0, "a"), asyncio.sleep(0, "b"), name="race") == "a"
    with pytest.raises(KeyError):
        await race(forever(), fail(), name="race")
    assert (asyncio.all_tasks(), caplog.records) == (before, [])


def test_wait_for_event_returns_whether_the_event_came_in_time():
    async def scenario(_):
        loop, event = asyncio.get_running_loop(), asyncio.Event()
        loop.call_later(3, event.set)
        return [(await wait_for_event(event, timeout_s), loop.time()) for timeout_s in (2, 2, 0)]

    assert Simulation(seed=1).run(scenario) == [(False, 2), (True, 3), (True, 3)]

"""Starts, cancels and awaits tasks, so that no error is lost.

asyncio reports the error of a task only when the task is garbage collected. An owner that keeps a reference therefore
never notices that its task has died. `spawn` passes the error to the event loop's exception handler at once. That
handler writes a log line, or fails the run in a simulation.

Unlike with `asyncio.TaskGroup`, a task may outlive the call that started it, its failure cancels nothing else, and
errors are not wrapped in an `ExceptionGroup`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, suppress
from contextvars import Context
from typing import Any, TypedDict, Unpack

from ._backoff import backoff_s
from ._retry import retry

ErrorTypes = type[BaseException] | tuple[type[BaseException], ...]


class TaskOptions(TypedDict, total=False):
    """The options of a task.

    Attributes:
        context: The task's context variables. The default is a copy of the caller's.
        expected: The errors that are not logged, because the owner reads them from the task.
        on_failure: Receives any error of the task, so that the owner can fail the calls that depend on the task.
    """

    context: Context | None
    expected: ErrorTypes
    on_failure: Callable[[BaseException], object]


def spawn[T](work: Coroutine[Any, Any, T], name: str, **options: Unpack[TaskOptions]) -> asyncio.Task[T]:
    """Start a task whose failure is logged. The caller keeps the task, and ends it."""

    def report(task: asyncio.Task[T]) -> None:
        if task.cancelled() or (error := task.exception()) is None:
            return
        # The event loop itself raises KeyboardInterrupt and SystemExit to the program.
        if not isinstance(error, (options.get("expected", ()), KeyboardInterrupt, SystemExit)):
            task.get_loop().call_exception_handler({"message": f"the task {name!r} failed", "exception": error})
        if "on_failure" in options:
            options["on_failure"](error)

    task = asyncio.get_running_loop().create_task(work, name=name, context=options.get("context"))
    task.add_done_callback(report, context=options.get("context"))
    return task


async def restarting[T](work: Callable[[], Awaitable[T]]) -> T:
    """Run the body of a task that holds no state. An error is logged as by `spawn`, and the body starts again.

    The pause doubles from one second to one minute.
    """
    task = asyncio.current_task()
    assert task is not None

    def report(error: Exception) -> None:
        task.get_loop().call_exception_handler({"message": f"the task {task.get_name()!r} failed", "exception": error})

    return await retry(work, Exception, lambda step: backoff_s(step, 1.0, 60.0), on_retry=report)


async def finish_despite_cancellation(wait: Callable[[], Awaitable[None]]) -> None:
    """Wait for a cleanup that runs in another task, and raise a first cancellation only after that cleanup.

    A signal cancels the main task of a program. If that task ended at once, the event loop would cancel the cleanup.
    """
    try:
        await wait()
    except asyncio.CancelledError:
        await wait()
        raise


async def shielded[T](future: asyncio.Future[T]) -> T:
    """Await a future that continues if the caller is cancelled.

    After such a cancellation, `asyncio.shield` in Python 3.14 logs the future's error, even if the error is expected or
    another caller receives it.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()


def cancel(*tasks: asyncio.Future[Any] | asyncio.Handle | None) -> None:
    """Cancel tasks and timers without waiting. None is skipped."""
    for task in filter(None, tasks):
        task.cancel()


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None, repeat_s: float | None = None) -> None:
    """Cancel tasks and wait until they have ended. Their errors are not raised.

    Args:
        tasks: None and the current task are skipped.
        repeat_s: Cancel again at this interval. This interrupts a slow cleanup, and ends a task that runs the user's
            code, which may swallow a cancellation.
    """
    while pending := [task for task in tasks if task and task is not asyncio.current_task() and task.cancel()]:
        await asyncio.wait(pending, timeout=repeat_s)


class OwnedTasks:
    """The unfinished tasks of one owner, in the order of their start. ``async with`` ends them with the block."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[Any], None] = {}

    def spawn[T](self, work: Coroutine[Any, Any, T], name: str, **options: Unpack[TaskOptions]) -> asyncio.Task[T]:
        """Start a task with `spawn`, and keep it until it ends."""
        task = spawn(work, name, **options)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop, context=options.get("context"))
        return task

    def __iter__(self) -> Iterator[asyncio.Task[Any]]:
        return iter(tuple(self._tasks))

    def __contains__(self, task: object) -> bool:
        return task in self._tasks

    def __len__(self) -> int:
        return len(self._tasks)

    async def __aenter__(self) -> OwnedTasks:
        return self

    async def __aexit__(self, *_: object) -> None:
        await cancel_and_wait(*self)


@asynccontextmanager
async def background[T](
    work: Coroutine[Any, Any, T], name: str, **options: Unpack[TaskOptions]
) -> AsyncGenerator[asyncio.Task[T]]:
    """Run a task beside a block. The task is cancelled and awaited when the block ends."""
    async with OwnedTasks() as tasks:
        yield tasks.spawn(work, name, **options)


async def race[T](*works: Coroutine[Any, Any, T], name: str) -> T:
    """Return the result, or raise the error, of the coroutine that ends first. In a tie, the earlier argument wins.

    The other coroutines are cancelled and awaited, and their outcomes are discarded.
    """
    async with OwnedTasks() as owner:
        tasks = [owner.spawn(work, name, expected=Exception) for work in works]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until an event is set. Return False if the timeout has passed first."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    return False

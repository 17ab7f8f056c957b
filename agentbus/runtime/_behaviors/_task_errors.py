"""Exceptions and cancellation in the tasks that run an agent's code."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from traceback import walk_tb

from ..._concurrency._await_chains import module_of
from ...errors import error_text
from ...observability._log_fields import HANDLED, HandledMessage


def is_cancelling() -> bool:
    """Whether the current task was asked to end."""
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


def interrupted_a_call(raised: BaseException) -> bool:
    """Whether a cancellation has reached a handler while it waited for another agent."""
    modules = (module_of(frame) for frame, _ in walk_tb(raised.__traceback__))
    return any(module.startswith(("agentbus.messaging.", "agentbus.bidding.")) for module in modules)


def failure_of(raised: BaseException) -> Exception | None:
    """Classifies an exception that an agent's code has raised.

    Returns:
        The exception itself if it is an `Exception`. None if this task is being cancelled or the program is exiting, in
        which case the caller must raise it again. Otherwise a `RuntimeError`, for example for the `CancelledError` of
        another task.
    """
    if isinstance(raised, Exception):
        return raised
    if isinstance(raised, KeyboardInterrupt | SystemExit) or _closes_coroutine(raised):
        return None
    if isinstance(raised, asyncio.CancelledError):
        if is_cancelling():
            return None
        failure = RuntimeError(
            "the handler got a CancelledError because it awaited a task that was cancelled elsewhere"
        )
    else:
        failure = RuntimeError(f"{type(raised).__name__}: {error_text(raised)}")
    failure.__cause__ = raised
    return failure


def _closes_coroutine(raised: BaseException) -> bool:
    """Whether this is the `GeneratorExit` of an abandoned task, instead of one that the agent's code has raised.

    Python closes each coroutine with a new exception, which has therefore passed through no other frame.
    """
    return isinstance(raised, GeneratorExit) and len({frame for frame, _ in walk_tb(raised.__traceback__)}) <= 1


async def settle(tasks: Iterable[asyncio.Task[None]], timeout_s: float) -> set[asyncio.Task[None]]:
    """Waits for cancelled tasks other than the current one, and returns those that are still running. Their failures
    have already been reported.
    """
    waiting = [task for task in tasks if task is not asyncio.current_task()]
    if not waiting:
        return set()
    _, going_on = await asyncio.wait(waiting, timeout=timeout_s)
    return going_on


async def call[C: HandledMessage](act: Callable[[C], Awaitable[None]], ctx: C) -> None:
    """Runs a tick or a hook. A stray `BaseException`, such as another task's `CancelledError`, is raised as an
    `Exception`.
    """
    token = HANDLED.set(ctx)
    try:
        await apart(lambda: act(ctx))
    finally:
        with suppress(ValueError):  # The garbage collector closes an abandoned task in another context.
            HANDLED.reset(token)


async def apart(act: Callable[[], Awaitable[None]]) -> None:
    """Like `call`, for a function without arguments."""
    try:
        await act()
    except BaseException as raised:
        error = failure_of(raised)
        if error is None or error is raised:
            raise
        raise error from raised

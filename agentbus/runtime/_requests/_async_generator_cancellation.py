"""Cancellation for async generators that wait at `yield`.

A generator shares its task with the code that consumes it. If the task is cancelled while the consumer waits, for
example for a slow reader, the `CancelledError` is raised in the consumer, and `aclose` only gives the generator a
`GeneratorExit`. A `TaskGroup` reports that as a failure, and an `asyncio.timeout` never raises its `TimeoutError`
(PEP 789). So `drive` throws the cancellation into the generator, as if the `yield` were an `await`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any, Self, cast


async def drive[T](items: AsyncIterator[T], consume: Callable[[AsyncIterator[T]], Awaitable[None]]) -> None:
    """Runs `consume` over the items of a generator, and closes the generator.

    Args:
        items: the generator. Other async iterators are only closed.
        consume: reads the items. It is called again with the remaining items if the generator handles a cancellation
            that it has caused itself, such as its own timeout.

    Raises:
        BaseException: the exception of the generator or of `consume`.
    """
    try:
        remaining: AsyncIterator[T] | None = items
        while remaining is not None:
            try:
                await consume(remaining)
                return
            except asyncio.CancelledError as cancelled:
                if getattr(items, "ag_frame", None) is None:  # it has ended, or is not a generator
                    raise
                remaining = await _cancel(cast("AsyncGenerator[T]", items), cancelled)
    finally:
        await _close(items)


async def _cancel[T](generator: AsyncGenerator[T], cancelled: asyncio.CancelledError) -> AsyncIterator[T] | None:
    """Raises the cancellation at the `yield`. Returns the remaining items, or None if the generator has ended."""
    remaining: AsyncIterator[T] | None = None
    try:
        remaining = _Prepended(await generator.athrow(cancelled), generator)
    except StopAsyncIteration:
        pass
    except BaseExceptionGroup as group:
        if not _only_exits(group):
            raise
    task = asyncio.current_task()
    if task is not None and task.cancelling():  # the cancellation came from outside, and the generator swallowed it
        raise cancelled
    return remaining


async def _close(items: Any) -> None:
    if hasattr(items, "aclose"):
        try:
            await items.aclose()
        except BaseExceptionGroup as group:
            if not _only_exits(group):
                raise


def _only_exits(group: BaseExceptionGroup[BaseException]) -> bool:
    """Whether a task group has only wrapped the signal that closed a generator, perhaps a nested one."""
    return group.split((GeneratorExit, asyncio.CancelledError))[1] is None


class _Prepended[T]:
    """An iterator over one item and then the items of another iterator."""

    def __init__(self, first: T, rest: AsyncIterator[T]) -> None:
        self._first = [first]
        self._rest = rest

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        return self._first.pop() if self._first else await anext(self._rest)

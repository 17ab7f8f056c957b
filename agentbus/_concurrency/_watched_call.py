"""Awaits a call, and reports each time that the call is suspended and resumed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from types import CoroutineType, FrameType
from typing import Any


class WatchedCall[T](Generator[Any, Any, T]):
    """An awaitable. It has the attributes of a coroutine, so that tools which follow a task's calls get past it."""

    def __init__(self, call: Awaitable[T], suspended: Callable[[], None], resumed: Callable[[], None]) -> None:
        self._coroutine: CoroutineType[Any, Any, T] = _await(call)
        self._suspended = suspended
        self._resumed = resumed

    @property
    def cr_frame(self) -> FrameType | None:
        return self._coroutine.cr_frame

    @property
    def cr_await(self) -> object:
        return self._coroutine.cr_await

    def __await__(self) -> Generator[Any, Any, T]:
        return self

    def send(self, value: Any) -> Any:
        return self._step(self._coroutine.send, value)

    def throw(self, error: Any, *_: Any) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        return self._step(self._coroutine.throw, error)

    def close(self) -> None:
        self._coroutine.close()

    def _step(self, step: Callable[[Any], Any], value: Any) -> Any:
        self._resumed()
        awaited = step(value)
        self._suspended()
        return awaited


async def _await[T](call: Awaitable[T]) -> T:
    return await call

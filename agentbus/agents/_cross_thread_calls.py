"""Forwards calls of a node's methods from other threads and event loops to the node's own loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from threading import get_ident
from typing import Any

from ..errors import Closed
from ..messaging._ports._sending_port import Port


class OtherLoop(Closed, RuntimeError):
    """A node was used from a different event loop. It is also a `RuntimeError`, as asyncio would raise."""


def is_elsewhere(port: Port) -> bool:
    """Whether the caller runs in a different thread or event loop than the node."""
    bus = port.bus
    try:
        if asyncio.get_running_loop() is not bus.loop:
            return True
    except RuntimeError:  # this thread has no event loop
        return True
    bus.thread = get_ident()  # A loop that was stopped may continue in another thread.
    return False


# Callers pass a `partial`, because a nested function would slow down every call of their method.
async def in_loop[T](port: Port, say: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Runs `say` in the node's event loop, from any thread. Raises `OtherLoop` if that loop is not running."""
    loop = port.bus.loop
    if not is_elsewhere(port):  # only the coroutine was created elsewhere
        return await say()
    if get_ident() == port.bus.thread and not loop.is_closed():  # two loops cannot run in one thread
        raise OtherLoop(_belongs(port.source, "does not run now"))

    async def call_in_loop() -> T:
        return await say()

    coroutine = call_in_loop()
    try:
        future = asyncio.run_coroutine_threadsafe(coroutine, loop)
    except RuntimeError:
        coroutine.close()
        raise OtherLoop(_belongs(port.source, "has ended")) from None
    return await asyncio.wrap_future(future)


def _belongs(source: str, which: str) -> str:
    return f"{source!r} belongs to another event loop, which {which}. Start a node in this loop with `async with`."

"""Calls of a node's methods from other threads and event loops."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from threading import get_ident
from typing import Any, TypeVar

from ..errors import Closed
from ..messaging._port import Port

T = TypeVar("T")
_running_loop = asyncio.events._get_running_loop  # pyright: ignore[reportPrivateUsage]
"""The event loop of this thread, or None: `asyncio.get_running_loop` raises where there is none."""


class OtherLoop(Closed, RuntimeError):
    """A node was asked for something in an event loop that is not its own. asyncio says that by a `RuntimeError`."""


def is_elsewhere(port: Port) -> bool:
    """Whether this runs in another thread or event loop than the node's. `asyncio.get_running_loop` would do, too,
    but makes a system call each time before Python 3.12: a quarter of the cost of an event."""
    bus, thread = port.bus, get_ident()
    if thread == bus.thread and bus.loop.is_running():
        return False
    if _running_loop() is not bus.loop:
        return True
    bus.thread = thread  # the loop was stopped, and goes on in this thread
    return False


# Calls from elsewhere are passed on as a `partial`: a nested function would slow down every call of these methods.
async def in_loop(port: Port, say: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Says something in the node's event loop, from wherever this runs. Raises `OtherLoop` when that has ended."""
    loop = port.bus.loop
    if not is_elsewhere(port):  # it was only made elsewhere
        return await say()
    if get_ident() == port.bus.thread and not loop.is_closed():  # it can't go on while this one runs
        raise OtherLoop(_belongs(port.source, "does not run now"))

    async def there() -> T:
        return await say()

    saying = there()
    try:
        said = asyncio.run_coroutine_threadsafe(saying, loop)
    except RuntimeError:
        saying.close()
        raise OtherLoop(_belongs(port.source, "has ended")) from None
    return await asyncio.wrap_future(said)


def _belongs(source: str, which: str) -> str:
    return f"{source!r} belongs to another event loop, which {which}: start a node in this one, by `async with`"

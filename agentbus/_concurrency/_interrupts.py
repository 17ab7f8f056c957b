"""Run a command's coroutine so that Ctrl-C cannot interrupt an event loop callback.

`asyncio.run` cancels its task inside the signal handler, which Python can call between any two instructions. If that
happens just after a callback has checked a future, the callback sets the result of a cancelled future, and asyncio logs
an `InvalidStateError`.
"""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable, Coroutine
from types import FrameType
from typing import Any


def run_async[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine like `asyncio.run`, but let Ctrl-C cancel it only between callbacks."""
    is_main_thread = threading.current_thread() is threading.main_thread()
    if not is_main_thread or signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        return asyncio.run(work)  # asyncio installs no signal handler in these cases.
    with asyncio.Runner() as runner:
        runner.get_loop().call_soon(_defer_interrupts)  # The runner has installed its handler by then.
        try:
            return runner.run(work)
        finally:
            if isinstance(signal.getsignal(signal.SIGINT), DeferredInterrupt):
                signal.signal(signal.SIGINT, signal.default_int_handler)


def _defer_interrupts() -> None:
    if callable(handler := signal.getsignal(signal.SIGINT)):
        signal.signal(signal.SIGINT, DeferredInterrupt(asyncio.get_running_loop(), handler))


class DeferredInterrupt:
    """A signal handler that defers another handler to the event loop.

    A second Ctrl-C raises `KeyboardInterrupt` immediately, so it works even if the loop is blocked.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, handler: Callable[[int, FrameType | None], object]) -> None:
        self._loop = loop
        self._handler = handler
        self._call: asyncio.Handle | None = None

    def __call__(self, number: int, _frame: FrameType | None) -> None:
        if self._call is None and not self._loop.is_closed():
            self._call = self._loop.call_soon_threadsafe(self._handler, number, None)
            return
        if self._call is not None:
            self._call.cancel()  # Otherwise the first Ctrl-C would interrupt the loop's cleanup.
        raise KeyboardInterrupt

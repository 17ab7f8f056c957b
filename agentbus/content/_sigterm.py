"""Delays the default action of SIGTERM until partial files are removed.

By default SIGTERM ends a Python process at once, and no ``finally`` block runs. While files are written, a handler
records the signal instead. The writers stop and clean up, and the last one raises the signal again, so the process ends
with the usual status. A program that has its own handler is not affected.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Generator
from contextlib import contextmanager


class _Handler:
    """The handler, and the writers that it stops."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self.writers: set[threading.Event] = set()
        self.received = False

    def __call__(self, number: int, _frame: object) -> None:
        if self.received or not self.writers or self.process != os.getpid():  # a forked child has no writers
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        self.received = True
        for stop in self.writers:
            stop.set()


@contextmanager
def stop_on_sigterm(stop: threading.Event) -> Generator[None]:
    """Sets `stop` on SIGTERM, and ends the process after the block. A second SIGTERM ends the process at once.

    Only the main thread can handle signals, so this does nothing in other threads.
    """
    handler = _install() if threading.current_thread() is threading.main_thread() else None
    if handler is None:
        yield
        return
    handler.writers.add(stop)
    if handler.received:
        stop.set()
    try:
        yield
    finally:
        handler.writers.discard(stop)
        if not handler.writers and signal.getsignal(signal.SIGTERM) is handler:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            if handler.received:
                signal.raise_signal(signal.SIGTERM)


def _install() -> _Handler | None:
    current = signal.getsignal(signal.SIGTERM)
    if isinstance(current, _Handler) and current.process == os.getpid():
        return current
    if current != signal.SIG_DFL and not isinstance(current, _Handler):
        return None
    handler = _Handler()
    signal.signal(signal.SIGTERM, handler)
    return handler

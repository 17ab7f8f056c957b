"""Handles SIGTERM and SIGINT for all nodes of this process.

The program's own signal handler is called too, and is restored when the last node has stopped waiting. A forked process
gets the program's handler back immediately, because a signal to a child must not stop the parent's nodes.
"""

from __future__ import annotations

import asyncio
import os
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any

from .._concurrency._interrupts import DeferredInterrupt
from .._concurrency._platform import STOP_SIGNALS, accept_stop_requests

SIGNALS = STOP_SIGNALS

_UNUSED = getattr(signal, "SIGURG", signal.SIGTERM)
BLOCKED_S = 2.0
"""If the event loop has not reacted to Ctrl-C for this long, another Ctrl-C ends the process at once."""

_unanswered: list[float] = []
"""The times of the Ctrl-Cs since the event loop last ran."""
_waiting: dict[object, tuple[asyncio.AbstractEventLoop, Callable[[], None]]] = {}
_before: dict[int, Any] = {}
"""The program's own handlers, saved while ours are installed."""


def on_signal(stop: Callable[[], None]) -> Callable[[], None]:
    """Calls `stop` in this event loop when a signal arrives, and returns a function that unregisters it.

    It does nothing outside the main thread and in a simulation, where there are no signals.
    """
    loop = asyncio.get_running_loop()
    if threading.current_thread() is not threading.main_thread() or not getattr(loop, "hears_signals", True):
        return lambda: None
    # Registering any asyncio signal handler makes signals wake the loop. Otherwise a signal that arrives just before
    # the loop sleeps is noticed only at the next event. The signal used here is never sent.
    with suppress(NotImplementedError):  # The event loop of Windows has no signal handlers.
        loop.add_signal_handler(_UNUSED, lambda: None)
    for gone in [key for key, (other, _) in _waiting.items() if other.is_closed()]:
        del _waiting[gone]
    key = object()
    _waiting[key] = (loop, stop)  # before the handlers are set, so that each of them finds it
    for number in SIGNALS:
        if signal.getsignal(number) is not _on_signal:
            _before[number] = signal.signal(number, _on_signal)
    accept_stop_requests()

    def end() -> None:
        if _waiting.pop(key, None) is None or _waiting:
            return
        _restore()
        with suppress(NotImplementedError, RuntimeError):
            loop.remove_signal_handler(_UNUSED)

    return end


def _on_signal(number: int, frame: FrameType | None) -> None:
    if number == signal.SIGINT:
        _unanswered.append(time.monotonic())
        if _unanswered[-1] - _unanswered[0] > BLOCKED_S:
            with suppress(OSError):
                os.write(2, b"agentbus exits without stopping its agents, because the event loop is blocked.\n")
            os._exit(128 + number)
    for loop, stop in list(_waiting.values()):
        with suppress(RuntimeError):  # that loop has been closed
            loop.call_soon_threadsafe(_unanswered.clear)
            loop.call_soon_threadsafe(stop)
    before = _before.get(number)
    if callable(before) and not _raises(before):
        before(number, frame)


def _raises(handler: Any) -> bool:
    """Whether this is the default Ctrl-C handler of Python, asyncio or a command, which would end the program."""
    if handler is signal.default_int_handler or isinstance(handler, DeferredInterrupt):
        return True
    return isinstance(getattr(getattr(handler, "func", handler), "__self__", None), asyncio.Runner)


def _restore() -> None:
    for number, before in _before.items():
        if signal.getsignal(number) is _on_signal:  # otherwise the program has installed another handler
            signal.signal(number, signal.SIG_DFL if before is None else before)
    _before.clear()
    _unanswered.clear()


_masks: dict[int, set[Any]] = {}
"""The previous signal mask of each thread that is forking."""


def _about_to_fork() -> None:
    """Blocks signals during a fork. A signal that reached the child before it had its own handlers would be lost."""
    if _waiting:
        _masks[threading.get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)


def _have_forked() -> None:
    mask = _masks.pop(threading.get_ident(), None)
    if mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _forked() -> None:
    if _waiting:
        _waiting.clear()
        _restore()
        signal.set_wakeup_fd(-1)  # the parent's event loop reads that descriptor
    _have_forked()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_about_to_fork, after_in_parent=_have_forked, after_in_child=_forked)

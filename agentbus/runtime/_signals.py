"""SIGTERM and SIGINT: stop all nodes of this process, and notify the program that hosts them.

The program's own signal handler is called as well. It is restored when no node waits any more. A forked process has it
from the start, because a signal to a child is not for its parent.
"""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any

SIGNALS = (signal.SIGTERM, signal.SIGINT)

_UNUSED = getattr(signal, "SIGURG", signal.SIGTERM)

_waiting: dict[object, tuple[asyncio.AbstractEventLoop, Callable[[], None]]] = {}
_before: dict[int, Any] = {}
"""The program's own handlers, while ours are in their place."""


def on_signal(stop: Callable[[], None]) -> Callable[[], None]:
    """Calls `stop` on this event loop when a signal comes. The returned function ends that. In other threads than the
    main one, and in a simulation, there are no signals, and it does nothing."""
    loop = asyncio.get_running_loop()
    if threading.current_thread() is not threading.main_thread() or not getattr(loop, "hears_signals", True):
        return lambda: None
    # Any signal handler of asyncio's has signals wake the loop: else one that comes just before it sleeps is heard only
    # when something else happens. This one is for a signal that is never sent.
    with suppress(NotImplementedError):
        loop.add_signal_handler(_UNUSED, lambda: None)
    for gone in [key for key, (other, _) in _waiting.items() if other.is_closed()]:
        del _waiting[gone]
    key = object()
    _waiting[key] = (loop, stop)  # before the handlers are set, so that each of them finds it
    for number in SIGNALS:
        if signal.getsignal(number) is not _heard:
            _before[number] = signal.signal(number, _heard)

    def end() -> None:
        if _waiting.pop(key, None) is None or _waiting:
            return
        _restore()
        with suppress(NotImplementedError, RuntimeError):
            loop.remove_signal_handler(_UNUSED)

    return end


def _heard(number: int, frame: FrameType | None) -> None:
    for loop, stop in list(_waiting.values()):
        with suppress(RuntimeError):  # that loop has been closed
            loop.call_soon_threadsafe(stop)
    before = _before.get(number)
    if callable(before) and not _raises(before):
        before(number, frame)


def _raises(handler: Any) -> bool:
    """Whether it is Python's own handler for Ctrl-C, or asyncio's. These end a program that has no handler of its
    own."""
    own = getattr(getattr(handler, "func", handler), "__self__", None)
    return handler is signal.default_int_handler or isinstance(own, asyncio.Runner)


def _restore() -> None:
    for number, before in _before.items():
        if signal.getsignal(number) is _heard:  # else the program has set up another meanwhile
            signal.signal(number, signal.SIG_DFL if before is None else before)
    _before.clear()


_masks: dict[int, set[Any]] = {}
"""By thread that forks, the signals that it had blocked before."""


def _about_to_fork() -> None:
    """Lets signals wait: one that reached the new process before it has its own handlers would be lost."""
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
        signal.set_wakeup_fd(-1)  # the parent's event loop reads there
    _have_forked()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_about_to_fork, after_in_parent=_have_forked, after_in_child=_forked)

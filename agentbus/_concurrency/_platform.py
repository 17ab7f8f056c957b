"""Signals and limits that differ between Linux, macOS and Windows, and the error for a missing feature."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from .._support._file_operations import WINDOWS
from ..errors import ConfigurationError

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

SIGKILL: int = getattr(signal, "SIGKILL", 9)
STOP_SIGNALS = tuple(signal.Signals[name] for name in ("SIGTERM", "SIGINT", "SIGBREAK") if hasattr(signal, name))
"""The signals that stop a node. Windows sends SIGBREAK for Ctrl-Break."""
_MACOS_OPEN_FILES = 10_240


def require_unix(feature: str, instead: str = "", error: Callable[[str], Exception] = ConfigurationError) -> None:
    """On Windows, raise an error that names the feature. `instead` is a remedy other than WSL."""
    if WINDOWS:
        remedy = f"{instead}, or use" if instead else "Use"
        raise error(f"{feature} is not available on Windows. {remedy} WSL (the Windows Subsystem for Linux).")


def after_fork(in_child: Callable[[], object]) -> None:
    """Call a function in each forked child, on the systems that can fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=in_child)


def accept_stop_requests() -> None:
    """Make sure that `ChildProcess.terminate` in the parent reaches this process's handler for SIGTERM."""
    if WINDOWS:
        from . import _windows_processes

        _windows_processes.accept_stop_requests()


def add_signal_handler(loop: AbstractEventLoop, number: int, handler: Callable[[int], object]) -> None:
    """Call a handler in the event loop with the number of a signal, until the loop closes."""
    if WINDOWS:
        signal.signal(number, lambda _number, _frame: loop.is_closed() or loop.call_soon_threadsafe(handler, number))
    else:
        loop.add_signal_handler(number, handler, number)


def terminate_self() -> None:
    """Send SIGTERM to this process, from any thread."""
    if WINDOWS:  # There, `os.kill` would not run the handler.
        signal.raise_signal(signal.SIGTERM)
    else:
        os.kill(os.getpid(), signal.SIGTERM)


def exit_within(seconds: float, extension_s: Callable[[], float] = lambda: 0.0) -> None:
    """Send SIGTERM to this process, and kill it after this time. This blocks the calling thread.

    `extension_s` is called once, shortly before the end, and returns the seconds to add.
    """

    def set_alarm(in_s: float) -> None:
        if not WINDOWS:  # The kernel ends the process at this alarm, even if no Python code can run any more.
            signal.setitimer(signal.ITIMER_REAL, in_s)

    set_alarm(seconds)
    terminate_self()
    left_s = min(1.0, seconds / 2)
    threading.Event().wait(seconds - left_s)
    left_s += extension_s()
    set_alarm(left_s)
    threading.Event().wait(left_s)
    os.kill(os.getpid(), SIGKILL)  # The program may have its own handler for the alarm.


def raise_open_file_limit() -> None:
    """Raise the limit of open files on macOS, whose default of 256 is too low for a server or for many workers."""
    if sys.platform == "darwin":
        import resource
        from contextlib import suppress

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(_MACOS_OPEN_FILES, hard)), hard))

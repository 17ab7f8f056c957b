"""Reap orphaned processes when a command is the first process (PID 1) of a container.

PID 1 inherits every orphan, which stays a zombie until PID 1 waits for it. A process cannot tell such orphans from the
subprocesses of its own handlers, whose exit status it must not take. The command therefore runs in a child process,
and PID 1 only reaps processes and forwards signals.
"""

from __future__ import annotations

import os
import signal
import sys
from typing import NoReturn

_SI_KERNEL = 0x80
"""The origin of a terminal's signals."""


def fork_if_init() -> None:
    """As PID 1, return in a child process, and exit when that child exits. Call this before any thread is started."""
    if sys.platform != "linux" or os.getpid() != 1:
        return
    harmless = {signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}
    awaited = {signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, *harmless}
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it were ignored, the child's exit status would be lost.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    if command := os.fork():
        _serve_as_init(command, awaited)
    for number in harmless:  # These signals do not end a container's first process, unless it handles them.
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, lambda _number, _frame: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _serve_as_init(command: int, awaited: set[signal.Signals]) -> NoReturn:
    while True:
        received = signal.sigwaitinfo(awaited)
        from_keyboard = received.si_code == _SI_KERNEL and received.si_signo in (signal.SIGINT, signal.SIGQUIT)
        if received.si_signo == signal.SIGCHLD:
            _reap(command)
        elif not from_keyboard:  # The terminal has signalled the command too, and a second Ctrl-C would end its drain.
            os.kill(command, received.si_signo)


def _reap(command: int) -> None:
    """Reap all processes that have ended. If the command is among them, exit with its status, as a shell reports it."""
    while True:
        process, status = os.waitpid(-1, os.WNOHANG)
        if not process:
            return
        if process == command:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else 128 - code)

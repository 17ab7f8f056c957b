"""A process for functions of `Context.work`, as the node sees it. It runs one function after the other.

It is started afresh, not forked: threads and event loops do not survive a fork. It ends when its node lets it go, and
when its node's process ends in whatever way.
"""

from __future__ import annotations

import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import Any

from . import _worker_process_main as computing_program
from ._work_logs import log_settings, replay
from ._worker_process_main import GRACE_S, RESULT, SIGNALS, Result

LOOK_S = 1.0
"""Seconds between two looks at whether the process still runs."""


def packed(name: str, function: Callable[..., Any], args: tuple[Any, ...]) -> bytes:
    """The function and its arguments for a process. Raises `TypeError` if they can't be sent to one."""
    head = pickle.dumps((name, log_settings()))
    try:
        return head + pickle.dumps((function, args), pickle.HIGHEST_PROTOCOL)
    except Exception as error:
        raise TypeError(
            f"{name} can't be sent to a process: {error}: give ctx.work(..., process=True) a function from the top of "
            "a module, and plain values"
        ) from error


class WorkerProcess:
    """One process. It starts with its first function."""

    def __init__(self) -> None:
        self._ours, self._theirs = socket.socketpair()
        self._pipe = Connection(os.dup(self._ours.fileno()))
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def alive(self) -> bool:
        """Whether it can run another function."""
        return self._process is not None and self._process.poll() is None

    def run(self, name: str, payload: bytes) -> Result:
        """Runs a packed function there; waits for it. For a thread of its own.

        Raises:
            ChildProcessError: the process has ended before the function.
        """
        if self._process is None:
            self._process = self._start()
        with suppress(EOFError, OSError):
            self._pipe.send_bytes(payload)
            while (received := self._pipe.poll(LOOK_S)) or self.alive:  # a forked process may keep the socket open
                if received:
                    message = self._pipe.recv_bytes()
                    if message.startswith(RESULT):
                        return pickle.loads(memoryview(message)[1:])
                    replay(message[1:])
        status = self._end()
        how = f"by {signal.Signals(-status).name}" if status < 0 else f"with status {status}"
        remedy = (
            "if memory ran out, give it less at once" if status == -signal.SIGKILL else "see what it wrote to stderr"
        )
        raise ChildProcessError(f"the process that ran {name} has ended {how} before the function: {remedy}")

    def interrupt(self) -> None:
        """Ends it, and the function that it runs. Does not wait."""
        with suppress(OSError):
            self._ours.shutdown(socket.SHUT_RDWR)

    def let_go(self) -> None:
        """Ends an idle process, unless it has ended."""
        if self._ours.fileno() < 0:
            return
        self.interrupt()
        threading.Thread(target=self._end, name="end of a process", daemon=True).start()

    def _start(self) -> subprocess.Popen[bytes]:
        # The new process begins with the mask of this thread, so a signal that comes before its handlers has to wait.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        try:
            theirs = self._theirs.fileno()
            process = subprocess.Popen(
                [sys.executable, "-P", computing_program.__file__, str(theirs)],
                pass_fds=(theirs,),
                stdin=subprocess.DEVNULL,
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
            self._theirs.close()
        self._pipe.send_bytes(pickle.dumps(([path or os.getcwd() for path in sys.path], sys.argv, _main_module())))
        return process

    def _end(self) -> int:
        """Waits for its end; its status."""
        self.interrupt()
        for end in (self._ours, self._theirs, self._pipe):
            end.close()
        process = self._process
        if process is None:
            return 0
        try:
            return process.wait(2 * GRACE_S)
        except subprocess.TimeoutExpired:
            process.kill()
            return process.wait()


def _main_module() -> dict[str, str]:
    """How a process finds the program's main module, in the words of `multiprocessing.spawn`."""
    main = sys.modules["__main__"]
    name = getattr(getattr(main, "__spec__", None), "name", None)
    if name is not None:
        return {"init_main_from_name": name}
    path = getattr(main, "__file__", None)
    return {"init_main_from_path": os.path.abspath(path)} if path else {}

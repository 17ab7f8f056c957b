"""The node's handle for a worker process, which runs functions of `Context.work` one at a time.

The process is spawned, not forked, because threads and event loops do not survive a fork. It ends when the node
releases it, or when the node's process ends for any reason.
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

from . import _work_subprocess_main as computing_program
from ._work_log_forwarding import log_settings, replay
from ._work_subprocess_main import GRACE_S, RESULT, SIGNALS, Result

LOOK_S = 1.0
"""Seconds between two checks that the process is still running."""


def packed(name: str, function: Callable[..., Any], args: tuple[Any, ...]) -> bytes:
    """Pickles a function and its arguments. Raises `TypeError` if they cannot be sent to a process."""
    head = pickle.dumps((name, log_settings()))
    try:
        return head + pickle.dumps((function, args), pickle.HIGHEST_PROTOCOL)
    except Exception as error:
        raise TypeError(
            f"{name} can't be sent to a process: {error}: give ctx.work(..., process=True) a function from the top of "
            "a module, and plain values"
        ) from error


class WorkerProcess:
    """A worker process, which is started when it gets its first function."""

    def __init__(self) -> None:
        self._ours, self._theirs = socket.socketpair()
        self._pipe = Connection(os.dup(self._ours.fileno()))
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def alive(self) -> bool:
        """Whether the process can run another function."""
        return self._process is not None and self._process.poll() is None

    def run(self, name: str, payload: bytes) -> Result:
        """Runs a pickled function in the process and waits for the result. It blocks, so call it in a thread.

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
            "if memory ran out, pass it less data at once"
            if status == -signal.SIGKILL
            else "see what it wrote to stderr"
        )
        raise ChildProcessError(f"the process that ran {name} has ended {how} before the function: {remedy}")

    def interrupt(self) -> None:
        """Makes the process end, even if a function is running. Does not wait."""
        with suppress(OSError):
            self._ours.shutdown(socket.SHUT_RDWR)

    def let_go(self) -> None:
        """Ends an idle process in the background. A second call does nothing."""
        if self._ours.fileno() < 0:
            return
        self.interrupt()
        threading.Thread(target=self._end, name="end of a process", daemon=True).start()

    def _start(self) -> subprocess.Popen[bytes]:
        # The new process inherits this thread's signal mask, so signals stay blocked until it has installed its
        # handlers.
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
        setup = pickle.dumps(([path or os.getcwd() for path in sys.path], sys.argv, _main_module()))
        with suppress(OSError):  # After an interruption, `run` must still get the process, so that it can reap it.
            self._pipe.send_bytes(setup)
        return process

    def _end(self) -> int:
        """Ends the process, waits for it, and returns its exit status."""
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
    """Describes the program's main module in the format of `multiprocessing.spawn`."""
    main = sys.modules["__main__"]
    name = getattr(getattr(main, "__spec__", None), "name", None)
    if name is not None:
        return {"init_main_from_name": name}
    path = getattr(main, "__file__", None)
    return {"init_main_from_path": os.path.abspath(path)} if path else {}

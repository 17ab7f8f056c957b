"""Child processes that exit with their parent, and a way to restart the current process.

At shutdown, the parent sends SIGTERM, then SIGKILL after a grace period. It waits for the child even if it is cancelled
meanwhile, because the child may hold ports and files that the next program needs. A parent that is killed can do none
of this. Either `_parent_death` then kills the child, or the child watches a connection to its parent and stops.

The children are not asyncio subprocesses, which belong to one event loop and can only be awaited. `testing.Cluster`
must kill its servers synchronously. A synchronous start also cannot be cancelled before the child has an owner.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import threading
from collections.abc import AsyncGenerator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager, closing, suppress
from functools import cached_property
from importlib import import_module
from pathlib import Path
from subprocess import Popen
from typing import IO, TYPE_CHECKING, Any, NoReturn, Self

from .._support._file_operations import WINDOWS
from ._parent_death import kill_with_parent, parent_death_hook
from ._platform import SIGKILL, require_unix

if TYPE_CHECKING or WINDOWS:
    from . import _windows_processes as windows


class ChildProcess:
    """A child process that has been started. ``async with`` stops it at the end of the block.

    Args:
        stop_s: The grace period between SIGTERM and SIGKILL.
        group: Whether the child leads a process group. The whole group then receives each signal while the child runs.
            Only the child is awaited, so a wrapper script must start its program with ``exec``.
    """

    def __init__(self, popen: Popen[bytes], *, stop_s: float, group: bool = False) -> None:
        self.pid, self.stdin, self.stdout = popen.pid, popen.stdin, popen.stdout
        self._popen, self._stop_s, self._group = popen, stop_s, group
        self._deadline: asyncio.TimerHandle | None = None

    @classmethod
    def start(
        cls, command: Sequence[str | Path], *, stop_s: float, watches_parent: bool = False, **options: Any
    ) -> Self:
        """Start a child. Raises `OSError`.

        Args:
            watches_parent: The child stops by itself when its parent dies, and receives the terminal's Ctrl-C. Any
                other child gets its own session, so that its parent decides the order of a shutdown.
            options: Arguments of `subprocess.Popen`. On Windows, ``pass_fds`` contains handles.
        """
        if WINDOWS:
            popen = windows.start(
                command,
                handles=options.pop("pass_fds", ()),
                popen=import_module("asyncio.windows_utils").Popen,  # Its pipes work with the event loop.
                creationflags=0 if watches_parent else windows.NEW_PROCESS_GROUP,
                **options,
            )
        else:
            if not watches_parent:
                options |= {"start_new_session": True, "preexec_fn": parent_death_hook(os.getpid())}
            popen = Popen[bytes](command, **options)
        child = cls(popen, stop_s=stop_s, group=not watches_parent)
        try:
            if not watches_parent and (release := kill_with_parent(child.pid)):
                child._status.add_done_callback(lambda _: release())
        except OSError:
            child.kill(block=True)
            raise
        return child

    @property
    def running(self) -> bool:
        """Whether the child has not exited yet."""
        return self._popen.poll() is None

    def wait(self) -> asyncio.Future[int]:
        """Return a future of the exit status. Cancelling the future affects neither the child nor other waiters."""
        return asyncio.wrap_future(self._status)

    @cached_property
    def _status(self) -> Future[int]:
        status = Future[int]()
        status.set_running_or_notify_cancel()  # A running future cannot be cancelled.
        name = f"agentbus: child {self.pid}"
        threading.Thread(target=lambda: status.set_result(self._popen.wait()), name=name, daemon=True).start()
        return status

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the child has exited. Windows supports only SIGTERM and SIGKILL."""
        if self.running:
            with suppress(ProcessLookupError, PermissionError):  # macOS and Windows refuse a child that just exited.
                if not WINDOWS:
                    (os.killpg if self._group else os.kill)(self.pid, number)
                elif number != signal.SIGTERM or not windows.request_stop(self.pid):
                    os.kill(self.pid, 128 + number)  # This kills the child, with the exit status that a shell reports.

    def freeze(self) -> None:
        """Send SIGSTOP. Raises `ConfigurationError` on Windows."""
        require_unix("freezing a process", "Kill the process instead")
        self.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume the child if it is frozen."""
        if not WINDOWS:
            self.send_signal(signal.SIGCONT)

    def kill(self, *, block: bool = False) -> None:
        """Send SIGKILL. With `block`, return only after the child has exited."""
        self.send_signal(SIGKILL)
        if block:
            self._popen.wait()

    def terminate(self) -> None:
        """Send SIGTERM now, and SIGKILL after the grace period. Further calls do nothing."""
        if self._deadline is None:
            self.send_signal(signal.SIGTERM)
            self.thaw()  # A frozen child could not handle SIGTERM.
            self._deadline = asyncio.get_running_loop().call_later(self._stop_s, self.kill)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.terminate()
        cancelled: asyncio.CancelledError | None = None
        while self.running:
            try:
                await self.wait()
            except asyncio.CancelledError as error:
                cancelled = error
        if cancelled is not None:
            raise cancelled


@asynccontextmanager
async def read_pipe(pipe: IO[Any] | None) -> AsyncGenerator[asyncio.StreamReader]:
    """Read a pipe on the event loop, and close the pipe at the end of the block."""
    reader, loop = asyncio.StreamReader(), asyncio.get_running_loop()
    transport, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), pipe)
    with closing(transport):
        yield reader


def restart_program(variables: Mapping[str, str]) -> NoReturn:
    """Replace this process with a new run of its command line, with these additional environment variables.

    The process id stays the same. On Windows, this process instead waits for the new run, and exits with its status.
    """
    logging.shutdown()
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):  # the stream is missing or closed
            stream.flush()
    command = [sys.executable, *sys.orig_argv[1:]]
    if WINDOWS:
        windows.restart(command, variables)
    os.environ.update(variables)
    os.execv(sys.executable, command)

"""A daemon that outlives the process that starts it, and the daemon's own child, on Unix and on Windows.

The embedded server's guardian is such a daemon. It must start quickly, so slow imports are inside the functions.

On Unix, a daemon has its own session, and forks so that its parent need not wait for it. On Windows, it has its own
hidden console, which keeps the user's Ctrl-C away, and through which it sends Ctrl-C to its child.
"""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress

from .._support._file_operations import WINDOWS
from ._parent_death import kill_with_parent, parent_death_hook

TYPE_CHECKING = False
if TYPE_CHECKING:
    from subprocess import Popen
    from typing import Any

if TYPE_CHECKING or WINDOWS:
    from .._support import _win32
    from . import _windows_processes as windows

EXTRA_START_S = 50.0 if WINDOWS else 0.0
"""Additional time for the start of a program. On Windows, a virus scanner may first check its file."""


def start_daemon(command: Sequence[str], lock: int, **options: Any) -> Popen[bytes]:
    """Start a daemon that inherits a lock of `open_locked`. Its last argument is the number for `inherited_lock`."""
    from subprocess import PIPE, Popen

    if not WINDOWS:
        return Popen[bytes]([*command, str(lock)], pass_fds=(lock,), start_new_session=True, **options)
    handle = _win32.handle_of(lock)
    command, options = [*command, str(handle)], options | {"handles": [handle], "stdout": PIPE}
    try:
        return windows.start(command, creationflags=windows.NO_WINDOW | windows.BREAKAWAY_FROM_JOB, **options)
    except PermissionError:  # This process belongs to a job that its children may not leave.
        return windows.start(command, creationflags=windows.NO_WINDOW, **options)


def wait_until_detached(daemon: Popen[bytes], timeout_s: float) -> int:
    """Return 0 when the daemon has called `detach`, and otherwise its exit status. A late daemon is killed."""
    from threading import Timer

    deadline = Timer(timeout_s, daemon.kill)
    deadline.start()
    try:
        if daemon.stdout is not None and daemon.stdout.read(1):
            daemon.returncode = 0  # `Popen` must not wait for it any more.
        return daemon.wait()
    finally:
        deadline.cancel()
        deadline.join()


def inherited_lock(number: int) -> int:
    """In a daemon, return the descriptor of its lock."""
    return _win32.descriptor_of(number) if WINDOWS else number


def detach() -> None:
    """In a daemon, let `wait_until_detached` return, and close standard input."""
    if WINDOWS:
        with suppress(OSError):  # The parent has died.
            os.write(1, b".")
    elif os.fork():
        os._exit(0)
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, 0)
    os.close(null)


def handle_signals(stop: Callable[[], None]) -> socket.socket:
    """In a daemon, call `stop` for SIGTERM and SIGINT. Return a socket that becomes readable at each signal."""
    reader, writer = socket.socketpair()
    writer.setblocking(False)
    signal.set_wakeup_fd(writer.detach(), warn_on_full_buffer=False)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda _number, _frame: stop())
    if WINDOWS:  # The parent may ignore Ctrl-C, and the child would inherit that.
        _win32.call("SetConsoleCtrlHandler", None, False, check=False)
    else:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.signal(signal.SIGCHLD, lambda _number, _frame: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return reader


def kill_lock_holder(path: str) -> None:
    """Kill the `DaemonChild` of a dead daemon. The caller must have found its lock held, which proves its id."""
    with suppress(OSError, ValueError), open(path, encoding="ascii") as file:
        pid = int(file.read())
        if WINDOWS:
            os.kill(pid, signal.SIGTERM)
        else:
            os.killpg(pid, signal.SIGKILL)


class DaemonChild:
    """Starts a child that dies with the daemon.

    Args:
        output: The descriptor for the child's standard output and standard error.
        lock: A lock of `open_locked`. The child holds it until it exits, and the file gets the child's process id.
    """

    def __init__(self, command: list[str], output: int, lock: int) -> None:
        self._popen: Popen[bytes] | None = None
        os.ftruncate(lock, 0)
        if WINDOWS:
            self._popen = windows.start(command, handles=[_win32.handle_of(lock)], stdout=output, stderr=output)
            os.write(lock, str(self._popen.pid).encode())
        self.pid = self._popen.pid if self._popen else _fork_and_exec(command, output, lock)
        self._release = kill_with_parent(self.pid)

    def reap(self) -> bool:
        """Return whether the child has exited. After that, this object must not be used any more."""
        exited = self._popen.poll() is not None if self._popen else bool(os.waitpid(self.pid, os.WNOHANG)[0])
        if exited and self._release is not None:
            self._release()
        return exited

    def stop(self, *, kill: bool = False) -> None:
        """Ask the child to stop, or kill it. On Windows, the daemon itself also receives the request, as SIGINT."""
        if self._popen is None:
            with suppress(PermissionError):  # macOS refuses a group that has just exited.
                os.killpg(self.pid, signal.SIGKILL if kill else signal.SIGTERM)
        elif kill or not _win32.call("GenerateConsoleCtrlEvent", 0, 0, check=False):  # Ctrl-C for the whole console
            self._popen.kill()


def _fork_and_exec(command: list[str], output: int, lock: int) -> int:
    """A plain fork is safe, because the daemon has one thread. The new process group covers wrapper scripts."""
    die_with_daemon = parent_death_hook(os.getpid())
    if pid := os.fork():
        with suppress(OSError):  # Parent and child both set the group, and the later call may fail.
            os.setpgid(pid, pid)
        return pid
    try:
        os.setpgid(0, 0)
        os.dup2(output, 1)
        os.dup2(output, 2)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.pwrite(lock, str(os.getpid()).encode(), 0)
        os.set_inheritable(lock, True)
        die_with_daemon()
        os.execv(command[0], command)
    except OSError as error:
        os.write(2, f"can't run {command[0]}: {error.strerror}\n".encode())
    finally:
        os._exit(127)

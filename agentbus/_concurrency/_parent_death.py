"""Kills a child process when its parent dies.

Linux needs `parent_death_hook` in the child, and other systems need `kill_with_parent` in the parent. Use both.

This is separate from `_process`, because the embedded server's guardian needs it and must start without asyncio.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress

from .._support._file_operations import WINDOWS

_PR_SET_PDEATHSIG = 1


def _has_death_signal() -> bool:
    return sys.platform == "linux"


def parent_death_hook(parent: int) -> Callable[[], None]:
    """Return the function that a child of the process `parent` calls between ``fork`` and ``exec``.

    Linux kills the child as soon as the thread that has forked ends, so do not start the child in a thread pool.
    """
    # An import in the child could wait forever for a lock that another thread held during the fork.
    prctl = None
    if _has_death_signal():
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            prctl = ctypes.CDLL(None).prctl

    def hook() -> None:
        if prctl is not None:
            prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)
            if os.getppid() != parent:  # The parent has already died.
                os._exit(127)

    return hook


def kill_with_parent(child: int) -> Callable[[], object] | None:
    """Have a child killed when this process dies. On Unix, the child must lead a process group.

    Returns:
        The function to call as soon as the child has exited, or None on Linux.
    """
    if _has_death_signal():
        return None
    if WINDOWS:
        from . import _windows_processes

        return _windows_processes.kill_with_parent(child)
    from subprocess import DEVNULL, PIPE, Popen

    # The kernel of macOS has no such service. A shell therefore waits on a pipe, which closes when this process dies.
    command = ["/bin/sh", "-c", f"read line || kill -s KILL -- -{child}"]
    watcher = Popen(command, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, cwd="/", start_new_session=True)
    return lambda: watcher.communicate(b"\n")

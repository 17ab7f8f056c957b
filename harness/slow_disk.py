"""Delay and record the flushes of child processes, without root. It needs Linux 5.5 or newer.

A seccomp filter passes each ``fsync`` and ``fdatasync`` to a thread of this process, which waits and then lets the call
continue. The filter applies to one new thread and the programs that this thread starts.

Reference: seccomp_unotify(2).
"""

from __future__ import annotations

import asyncio
import ctypes
import fcntl
import os
import platform
import select
import struct
import time
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

_SECCOMP = {"x86_64": 317, "aarch64": 277}
_FSYNC = {"x86_64": 74, "aarch64": 82}  # fdatasync has the next number.
_LOAD, _IF_AT_LEAST, _RETURN = 0x20, 0x35, 0x06
_ALLOW, _NOTIFY = 0x7FFF_0000, 0x7FC0_0000
_NO_NEW_PRIVILEGES, _SET_FILTER, _NEW_LISTENER, _CONTINUE = 38, 1, 8, 1
_RECEIVE, _SEND = 0xC050_2100, 0xC018_2101
_NOTIFICATION = struct.Struct("=QI20xQ40x")  # the id, the thread and the first argument


class SlowDisk:
    """Adds `flush_s` seconds to each flush. The attribute may be changed at any time. `flushes` counts them."""

    def __init__(self, flush_s: float) -> None:
        self.flush_s = flush_s
        self.flushes = 0
        self._flushed: dict[int, int] = {}  # the size of each inode at its last flush

    def run[T](self, main: Coroutine[Any, Any, T]) -> T:
        """Like `asyncio.run`. The coroutine must stop the programs that it starts."""
        with ThreadPoolExecutor(1) as filtered, ThreadPoolExecutor(32) as flushing:
            listener = filtered.submit(_install_filter).result()
            result, poll = filtered.submit(asyncio.run, main), select.poll()
            poll.register(listener, select.POLLIN)
            try:
                while not result.done():
                    with suppress(FileNotFoundError, InterruptedError):  # A signal has interrupted the call.
                        if poll.poll(50):
                            received = fcntl.ioctl(listener, _RECEIVE, bytes(_NOTIFICATION.size))
                            self.flushes += 1
                            flushing.submit(self._flush, listener, *_NOTIFICATION.unpack(received))
            finally:
                flushing.shutdown()
                os.close(listener)
            return result.result()

    def unflushed(self, folder: Path) -> list[Path]:
        """Return the files with messages of streams below a folder that a power failure could damage now."""
        # A server removes a deleted stream's folder in the background, which makes a recursive `Path.glob` raise.
        files = (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)
        stored = (path for path in files if path.relative_to(folder).parts[1:2] == ("jetstream",))
        blocks = {path: path.stat() for path in stored if path.match("streams/[!.]*/msgs/*.blk")}
        if not blocks:
            raise FileNotFoundError(f"no server in {folder} has stored a stream")
        return [path for path, status in blocks.items() if status.st_size not in (0, self._flushed.get(status.st_ino))]

    def _flush(self, listener: int, identifier: int, thread: int, descriptor: int) -> None:
        time.sleep(self.flush_s)
        with suppress(OSError):
            status = Path(f"/proc/{thread}/fd/{descriptor}").stat()
            self._flushed[status.st_ino] = status.st_size
        with suppress(FileNotFoundError):
            fcntl.ioctl(listener, _SEND, struct.pack("=Q12xI", identifier, _CONTINUE))


def _install_filter() -> int:
    """Filter the system calls of this thread, and return the file descriptor of the notifications."""
    machine, libc = platform.machine(), ctypes.CDLL(None, use_errno=True)
    instruction = struct.Struct("=HBBI").pack
    instructions = (
        instruction(_LOAD, 0, 0, 0),
        instruction(_IF_AT_LEAST, 0, 2, _FSYNC[machine]),
        instruction(_IF_AT_LEAST, 1, 0, _FSYNC[machine] + 2),
        instruction(_RETURN, 0, 0, _NOTIFY),
        instruction(_RETURN, 0, 0, _ALLOW),
    )
    buffer = ctypes.create_string_buffer(b"".join(instructions))
    program = struct.pack("@HP", len(instructions), ctypes.addressof(buffer))
    libc.prctl(_NO_NEW_PRIVILEGES, 1, 0, 0, 0)
    if (listener := libc.syscall(_SECCOMP[machine], _SET_FILTER, _NEW_LISTENER, program)) < 0:
        raise OSError(ctypes.get_errno(), "the kernel does not permit seccomp notifications")
    return listener

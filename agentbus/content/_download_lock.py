"""Lets the processes that share a store download the same content once.

The first process locks a file that is named after the content, and writes its progress into the file. The others wait,
report that progress as their own, and then find the content in the store. If the progress stops, they download the
content themselves: the lock only saves work, so nothing depends on it.
"""

from __future__ import annotations

import asyncio
import os
import struct
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from ._cid import Cid
from ._file_lock import POLL_S, FileLock, try_lock_file

Progress = Callable[[int, int], None]
FOLDER = "downloads"
STALLED_S = 10.0
"""Seconds without progress after which a waiting process starts its own download."""
REPORT_S = 0.1
RECORD = struct.Struct(">QQ")


@asynccontextmanager
async def download_turn(store: Path, root: Cid, progress: Progress | None) -> AsyncGenerator[Progress | None]:
    """Waits while another user of the store downloads `root`. Yields the progress callback for the own download."""
    lock = await _wait(store / FOLDER / str(root), progress)
    if lock is None:
        yield progress
        return
    loop = asyncio.get_running_loop()
    due_s: float | None = loop.time() + REPORT_S

    def report(done: int, total: int) -> None:
        nonlocal due_s
        if due_s is not None and loop.time() >= due_s:
            due_s = loop.time() + REPORT_S
            with suppress(OSError, struct.error):
                os.pwrite(lock.descriptor, RECORD.pack(done, total), 0)
        if progress is not None:
            progress(done, total)

    with lock:
        try:
            yield report
        finally:
            due_s = None  # a late call must not write to a descriptor that was closed and reused


async def _wait(path: Path, progress: Progress | None) -> FileLock | None:
    """Returns None if the holder has stalled, or if the store has no place for a lock."""
    loop = asyncio.get_running_loop()
    seen, changed_s = b"", loop.time()
    with suppress(OSError):
        path.parent.mkdir(mode=0o700, exist_ok=True)
        while loop.time() - changed_s < STALLED_S:
            if lock := try_lock_file(path):
                return lock
            if (record := _read(path)) != seen and len(record) == RECORD.size:
                seen, changed_s = record, loop.time()
                if progress is not None:
                    progress(*RECORD.unpack(record))
            await asyncio.sleep(POLL_S)
    return None


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""

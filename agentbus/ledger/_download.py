"""Copies a log's files into a folder, so that they can be audited offline."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

from ..errors import LedgerInvalid
from ._disk_files import Disk
from ._reader import ATTEMPTS
from ._signed_checkpoints import Checkpoint, open_checkpoint
from ._store import CHECKPOINT, WITNESSED, Files
from ._tiles import BUNDLE, HEIGHT, WIDTH, File, Place

AT_ONCE = 256
"""Files that are held in memory."""


async def download(store: Files, folder: Path) -> Checkpoint:
    """Copies a log, up to its newest checkpoint, into an empty folder. Nothing is verified; call `verify` afterwards.

    Args:
        store: the log's store, open. Its writer may go on meanwhile.
        folder: the destination; created if it is missing.

    Raises:
        LedgerInvalid: there is no checkpoint, or a file is missing.
        StorageFailed: the folder can't be written, or the store can't be read.
    """
    for attempt in range(1, ATTEMPTS + 1):
        try:
            return await _copied(store, folder)
        except LedgerInvalid:  # at the edge, the writer may have replaced it
            if attempt == ATTEMPTS:
                raise
    raise AssertionError("unreachable")


async def _copied(store: Files, folder: Path) -> Checkpoint:
    witnessed, content = await store.read(WITNESSED), await store.read(CHECKPOINT)
    if content is None:
        raise LedgerInvalid("there is no checkpoint: is it a log?", path=CHECKPOINT)
    checkpoint = open_checkpoint(content)[1]
    disk = Disk(folder)
    files: list[File] = []
    for place in places(checkpoint.size):
        found = await store.read(place.path)
        if found is None:
            raise LedgerInvalid(f"{place.path} is missing", index=place.first, path=place.path)
        files.append((place.path, found))
        if len(files) >= AT_ONCE:
            await asyncio.to_thread(disk.put, files)
            files = []
    if witnessed is not None:
        files.append((WITNESSED, witnessed))
    await asyncio.to_thread(disk.put, files)
    await asyncio.to_thread(disk.settle)
    await asyncio.to_thread(disk.write, [(CHECKPOINT, content)])
    await asyncio.to_thread(disk.close)
    return checkpoint


def places(size: int) -> Iterator[Place]:
    """All tiles and bundles of a log; those of the edge first, as they are replaced soonest."""
    level = BUNDLE
    while count := size >> HEIGHT * max(level, 0):
        for number in reversed(range(-(-count // WIDTH))):
            yield Place(level, number, min(WIDTH, count - number * WIDTH))
        level += 1

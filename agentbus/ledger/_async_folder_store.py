"""The `Folder` store, which runs `LogDirectory` in threads so that a slow disk does not block the event loop."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from .._lowlevel import Speaker
from ..transports._interface import Transport
from ._log_directory import TEMPORARY, LogDirectory
from ._log_store import BESIDE, Batch
from ._merkle_tiles import MAX_ENTRY, File, place_of


class Folder:
    """Stores a log on a local disk. A `Ledger` or a `Witness` calls the methods for you.

    Each batch of records is appended to a journal and synced, and then survives ``kill -9``. It also survives a power
    failure if the disk honors ``fsync``, or ``F_FULLFSYNC`` on macOS. Until
    the next checkpoint, a record has only checksums. A damaged last batch is treated as an interrupted write, and
    discarded. The file system must support ``flock``.

    The files follow the C2SP specifications tlog-tiles, tlog-checkpoint and tlog-cosignature, so other transparency-log
    tools can read them. The additions are ``witnessed``, the newest checkpoint that has enough cosignatures, and
    ``running``, which a ledger removes when it stops cleanly.

    On Linux, other programs that write a lot to the same file system can delay a checkpoint.

    Args:
        path: The folder, which is created if it is missing.
        sync: Whether writes wait for the disk. With False, a power failure can lose or damage data, but a kill cannot.
    """

    # On Linux 5.8 or later with ext4 or XFS, a checkpoint of more than three files syncs the whole file system in one
    # call. This is normally faster, but other programs that write a lot can delay it. Other systems sync each file
    # separately.

    def __init__(self, path: str | os.PathLike[str], *, sync: bool = True) -> None:
        self.max_entry = MAX_ENTRY
        self._disk = LogDirectory(Path(path), sync=sync)

    @property
    def torn(self) -> int:
        """The number of bytes that were cut from the journal after an interrupted write."""
        return self._disk.torn

    async def open(self, transport: Speaker | Transport | None = None, realm: str = "") -> None:
        """Lock the folder, or raise `LedgerInvalid` if another process has locked it."""
        await asyncio.to_thread(self._disk.open)

    async def close(self) -> None:
        """Wait for running writes, and unlock the folder."""
        await asyncio.to_thread(self._disk.close)

    async def read(self, path: str) -> bytes | None:
        """Return a file's content, or None."""
        return await asyncio.to_thread(self._disk.read, path)

    async def write(self, files: Sequence[File]) -> None:
        """Write or replace files in order. Each file is durable before the next is written. Raises `StorageFailed`."""
        await asyncio.to_thread(self._disk.write, files)

    async def put(self, files: Sequence[File]) -> None:
        """Write or replace files. They are durable only after `settle` has returned. Raises `StorageFailed`."""
        await asyncio.to_thread(self._disk.put, files)

    async def settle(self) -> None:
        """Wait until all files from `put` are durable. After `StorageFailed`, pass all of them to `put` again."""
        await asyncio.to_thread(self._disk.settle)

    async def remove(self, paths: Iterable[str]) -> None:
        """Delete files. Missing files are ignored."""
        await asyncio.to_thread(self._disk.remove, list(paths))

    async def partials(self) -> list[str]:
        """Return the paths of all tiles and bundles that are not full.

        This includes a killed writer's temporary files.
        """
        paths = await asyncio.to_thread(self._disk.paths)
        return [path for path in paths if path.endswith(TEMPORARY) or (place_of(path) and ".p/" in path)]

    async def beside(self, kind: str) -> list[str]:
        """Return the paths of the extra files that end in ``.{kind}.pb``."""
        return [path for path in await asyncio.to_thread(self._disk.paths) if path.endswith(f".{kind}{BESIDE}")]

    async def append(self, first: int, entries: Sequence[bytes]) -> None:
        """Append records to the journal, starting at index `first`. After `StorageFailed`, repeat the same call."""
        await asyncio.to_thread(self._disk.append, first, entries)

    async def journal(self) -> list[Batch]:
        """Return the journal's batches of records in order.

        An incomplete batch at the end is cut off. Any other damage raises `LedgerInvalid`.
        """
        return await asyncio.to_thread(self._disk.journal)

    async def turn_journal(self) -> None:
        """Start a new journal file, so that `drop_journal` can delete the earlier records separately."""
        await asyncio.to_thread(self._disk.turn_journal)

    async def drop_journal(self, before: int) -> None:
        """Delete the journal files whose first record has an index below `before`."""
        await asyncio.to_thread(self._disk.drop_journal, before)

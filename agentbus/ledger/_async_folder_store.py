"""The `Folder` store, which runs `LogDirectory` in threads so that a slow disk does not block the event loop."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from ..transports._interface import Transport
from ._log_directory import TEMPORARY, LogDirectory
from ._log_store import BESIDE, Batch
from ._merkle_tiles import MAX_ENTRY, File, place_of


class Folder:
    """Stores a log in a folder on a local disk.

    Args:
        path: The folder, which is created if it is missing.
        sync: Whether to wait until data is on disk. Without syncing, a power failure can lose or damage data, but a
            killed process cannot.
    """

    def __init__(self, path: str | os.PathLike[str], *, sync: bool = True) -> None:
        self.max_entry = MAX_ENTRY
        self._disk = LogDirectory(Path(path), sync=sync)

    @property
    def torn(self) -> int:
        """See `Store`."""
        return self._disk.torn

    async def open(self, transport: Transport | None = None, realm: str = "") -> None:
        """See `Files`."""
        await asyncio.to_thread(self._disk.open)

    async def close(self) -> None:
        """See `Files`."""
        await asyncio.to_thread(self._disk.close)

    async def read(self, path: str) -> bytes | None:
        """See `Files`."""
        return await asyncio.to_thread(self._disk.read, path)

    async def write(self, files: Sequence[File]) -> None:
        """See `Files`."""
        await asyncio.to_thread(self._disk.write, files)

    async def put(self, files: Sequence[File]) -> None:
        """See `Store`."""
        await asyncio.to_thread(self._disk.put, files)

    async def settle(self) -> None:
        """See `Store`."""
        await asyncio.to_thread(self._disk.settle)

    async def remove(self, paths: Iterable[str]) -> None:
        """See `Store`."""
        await asyncio.to_thread(self._disk.remove, list(paths))

    async def partials(self) -> list[str]:
        """See `LogStore`. The result includes temporary files that a killed writer has left behind."""
        paths = await asyncio.to_thread(self._disk.paths)
        return [path for path in paths if path.endswith(TEMPORARY) or (place_of(path) and ".p/" in path)]

    async def beside(self, kind: str) -> list[str]:
        """Return the paths of the files of one kind that are stored beside the log."""
        return [path for path in await asyncio.to_thread(self._disk.paths) if path.endswith(f".{kind}{BESIDE}")]

    async def append(self, first: int, entries: Sequence[bytes]) -> None:
        """See `Store`."""
        await asyncio.to_thread(self._disk.append, first, entries)

    async def journal(self) -> list[Batch]:
        """See `Store`."""
        return await asyncio.to_thread(self._disk.journal)

    async def turn_journal(self) -> None:
        """See `Store`."""
        await asyncio.to_thread(self._disk.turn_journal)

    async def drop_journal(self, before: int) -> None:
        """See `Store`."""
        await asyncio.to_thread(self._disk.drop_journal, before)

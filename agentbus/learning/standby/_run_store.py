"""Store the records of a federation's runs in two alternating slots.

With two slots, the result of a run can still be read while the next run is in progress. A write succeeds only if the
slot is unchanged since this coordinator last read or wrote it. Otherwise the write raises `Conflict`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from structlog.typing import FilteringBoundLogger

from ...errors import Conflict, NotConnected, StorageFailed, StorageFull
from ...storage._store_interface import Store
from ._codec import decode, encode
from ._model import Record

T = TypeVar("T")
SLOTS = 2
RETRY_S = 0.25
"""Seconds before a retry when the storage does not answer."""


class RunStore:
    """Reads and writes the records of one federation, and retries while the storage is unavailable.

    Args:
        store: holds the records.
        under: the prefix of their keys.
        log: receives a warning when the storage does not answer.
    """

    def __init__(self, store: Store, under: str, log: FilteringBoundLogger) -> None:
        self._store = store
        self._under = under
        self._log = log
        self._revisions = [0] * SLOTS
        self._contents = [""] * SLOTS
        self._told = False  # whether the current outage was logged

    async def read(self) -> list[Record]:
        """Return the records of the latest runs, the newest last. Raises `CheckpointInvalid`."""
        found = [await self.patiently(lambda slot=slot: self._read(slot)) for slot in range(SLOTS)]
        return sorted((record for record in found if record.run), key=lambda record: record.run)

    async def _read(self, slot: int) -> Record:
        key = f"{self._under}.{slot}"
        entry = await self._store.get(key)
        record = Record() if entry is None else decode(entry.value, f"the stored value {key!r}")
        self._revisions[slot] = await self._store.revision(key) if entry is None else entry.revision
        self._contents[slot] = record.content
        return record

    async def write(self, record: Record) -> str:
        """Overwrite the record of the same run, or of the run before the previous one.

        Returns:
            The address of the content that is no longer needed, or an empty string.

        Raises:
            Conflict: another coordinator has written there.
            StorageFull: the storage is full.
        """
        slot, value, doubt = record.run % SLOTS, encode(record), False
        key = f"{self._under}.{slot}"
        while True:
            try:
                self._revisions[slot] = await self._store.update(key, value, self._revisions[slot])
                break
            except Conflict:  # This may be our own write, if its acknowledgement was lost.
                entry = await self.patiently(lambda: self._store.get(key)) if doubt else None
                if entry is None or entry.value != value:
                    raise
                self._revisions[slot] = entry.revision
                break
            except StorageFull:
                raise
            except (StorageFailed, NotConnected) as error:
                doubt = True
                await self._pause(error)
        self._told = False
        former, self._contents[slot] = self._contents[slot], record.content
        return "" if former in self._contents else former

    async def patiently(self, work: Callable[[], Awaitable[T]]) -> T:
        """Repeat `work` until the storage answers."""
        while True:
            try:
                found = await work()
            except (Conflict, StorageFull):
                raise
            except (StorageFailed, NotConnected) as error:
                await self._pause(error)
            else:
                self._told = False
                return found

    async def _pause(self, error: Exception) -> None:
        if not self._told:
            self._log.warning("a federation waits for the storage", key=self._under, error=str(error))
        self._told = True
        await asyncio.sleep(RETRY_S)

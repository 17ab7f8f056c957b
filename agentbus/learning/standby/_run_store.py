"""Where the records of a federation's runs are kept: in a store, in two slots in turn.

So the end of a run can still be read while the next run goes on. Invariant: a record is written only over the one that
was read or written before. Of two coordinators, the one that did not read last gets `Conflict`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from structlog.typing import FilteringBoundLogger

from ...errors import Conflict, NotConnected, StorageFailed, StorageFull
from ...storage._model import Store
from ._codec import decode, encode
from ._model import Record

T = TypeVar("T")
SLOTS = 2
RETRY_S = 0.25
"""Seconds until the storage is asked again when it did not answer."""


class RunStore:
    """Those of one federation.

    Args:
        store: where they are kept.
        under: what their keys begin with.
        log: hears when the storage does not answer.
    """

    def __init__(self, store: Store, under: str, log: FilteringBoundLogger) -> None:
        self._store = store
        self._under = under
        self._log = log
        self._revisions = [0] * SLOTS
        self._contents = [""] * SLOTS
        self._told = False  # that the storage does not answer

    async def read(self) -> list[Record]:
        """The records of the last runs, the newest last. Raises `CheckpointInvalid`."""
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
        """Writes a record over the one of the same run, or of the last run but one.

        Returns:
            The address of the content that is not needed any more, or nothing.

        Raises:
            Conflict: another coordinator has written there.
            StorageFull: no room is left.
        """
        slot, value, doubt = record.run % SLOTS, encode(record), False
        key = f"{self._under}.{slot}"
        while True:
            try:
                self._revisions[slot] = await self._store.update(key, value, self._revisions[slot])
                break
            except Conflict:  # which may be this very record, when its acknowledgement was lost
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
        """Does it again until the storage answers."""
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

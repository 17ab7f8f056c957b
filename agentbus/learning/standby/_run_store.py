"""Store the records of a federation's runs in two alternating slots.

With two slots, the result of a run can still be read while the next run is in progress. A write succeeds only if the
slot is unchanged since this coordinator last read or wrote it. Otherwise the write raises `Conflict`.

A plain read may come from a deposed leader. It is enough before a write to the same slot, which then fails. Any other
decision needs a confirmed read.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from ..._concurrency._retry import OutageLog, retry
from ..._lowlevel.storage import REFUSALS, OutcomeUnknown, backend_of, pending_write
from ...errors import Conflict, NotConnected, StorageFailed
from ...storage._store_interface import Put, Store
from ._codec import decode, encode
from ._model import Record

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

SLOTS = 2
RETRY_S = 0.25
"""Seconds before a retry when the storage does not answer."""
ATTEMPT_S = 5.0
"""Seconds after which an unacknowledged write is logged, and sent again."""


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
        self._revisions = [0] * SLOTS
        self._contents = [""] * SLOTS
        self._outage = OutageLog(log.bind(key=under), "a federation waits for the storage")

    async def read(self, *, confirmed: bool = True) -> list[Record]:
        """Return the records of the latest runs, the newest last. Raises `CheckpointInvalid`.

        Even a read that is not `confirmed` is never older than an earlier read or write of this instance.
        """
        found = [await self.patiently(partial(self._read, slot, confirmed)) for slot in range(SLOTS)]
        return sorted((record for record in found if record.run), key=lambda record: record.run)

    async def _read(self, slot: int, confirmed: bool) -> Record:
        key = f"{self._under}.{slot}"
        found = await backend_of(self._store).latest(key, confirmed=confirmed)
        revision = found.entry.revision if found else 0
        if not confirmed and revision < self._revisions[slot]:
            return await self._read(slot, confirmed=True)
        record = (
            decode(found.entry.value, f"the stored value {key!r}") if found and not found.entry.deleted else Record()
        )
        self._revisions[slot] = revision
        self._contents[slot] = record.content
        return record

    async def write(self, record: Record) -> str:
        """Overwrite the record of the same run, or of the run before the previous one.

        Returns:
            The address of the content that is no longer needed, or an empty string.

        Raises:
            Conflict: another coordinator has written this key. If the cause is `OutcomeUnknown`, the other coordinator
                may have continued from this record.
            StorageFailed: the storage is full, or has refused the write for another reason.
        """
        slot = record.run % SLOTS
        key = f"{self._under}.{slot}"
        write = pending_write(self._store, Put(key, encode(record), self._revisions[slot]))
        try:
            (self._revisions[slot],) = await self.patiently(partial(write.send, timeout_s=ATTEMPT_S), writes=True)
        except OutcomeUnknown as error:
            raise Conflict(f"another coordinator has written {key!r}. Read the run again.") from error
        former, self._contents[slot] = self._contents[slot], record.content
        return "" if former in self._contents else former

    async def patiently[T](self, work: Callable[[], Awaitable[T]], *, writes: bool = False) -> T:
        """Repeat `work` until the storage answers. If `work` `writes`, a refusal is an answer too."""
        errors, final = (StorageFailed, NotConnected), (OutcomeUnknown, *REFUSALS) if writes else ()
        return await retry(work, errors, RETRY_S, only_if=lambda each: not isinstance(each, final), outage=self._outage)

"""Excludes a handler's result from the commits until the bucket has space for it.

A commit contains many keys, so one result that does not fit would also fail the reads and deletions of the other keys.
Space is therefore allocated to each result before it joins a commit, and the commits may use the bucket's reserve. A
result includes its receipts, so no message takes effect without them. The result of an event waits in memory until it
fits, so that its handler need not run again.

A request must see the key's earlier events, and may see only committed state. The results that hold up a request may
therefore use a part of the reserve. When that part is used up, only an operator's deletion overtakes them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from ..storage._bucket_reserve import OVERHEAD_BYTES
from ._changes import Transaction
from ._machine import Lane, Partition
from ._model import KeyEntry, OutgoingEvent, Receipt, inline_bytes
from ._receipt_book import stored_bytes
from ._store import EntityStore

POLL_S = 1.0


class BucketRoom:
    """Allocates bucket space to the results of one copy's handlers.

    Attributes:
        checking: The number of results that wait for a read of the bucket's size.
        waiting: The result of each lane that has no room, and the function that applies the result.
        waiting_bytes: The size of the entries and the events in those results.
    """

    def __init__(self, store: EntityStore) -> None:
        self._store = store
        self._wanted = asyncio.Event()
        self._is_filling = asyncio.Event()
        self.checking = 0
        self.waiting_bytes = 0
        self.waiting: dict[Lane, tuple[Transaction, Callable[[], None]]] = {}

    async def take(
        self,
        lane: Lane,
        entry: KeyEntry,
        receipts: Sequence[Receipt],
        now_s: float,
        *,
        events: Sequence[OutgoingEvent] = (),
        borrow: bool = False,
    ) -> bool:
        """Return whether a lane's result fits. If so, the caller must add its outcome before any ``await``."""
        assert lane.entry is not None
        growth = _stored_bytes(lane.key, entry) - _stored_bytes(lane.key, lane.entry)
        if receipts:
            growth += stored_bytes(receipts)
        inline = inline_bytes(self._store.transport.max_payload)
        if entry.size > inline // 2 and (size := _new_chunk_bytes(lane.entry, entry, inline)):
            growth = max(growth, size + stored_bytes(receipts))  # The old chunks stay until the commit.
        if events and (size := sum(each.size for each in events)) > inline:
            growth = max(0, growth) + size
        return growth <= 0 or await self.take_bytes(growth, now_s, borrow=borrow)

    async def take_bytes(self, growth: int, now_s: float, *, borrow: bool = False) -> bool:
        """Like `take`, for a number of bytes."""
        self._is_filling.set()
        self.checking += 1
        try:
            fits = await self._store.bucket.reserve.try_take(growth, now_s, borrow=borrow)
        finally:
            self.checking -= 1
        if fits:
            self._store.note_granted(growth)
            return True
        self._store.note_no_room()
        return False

    def wait(self, lane: Lane, result: Transaction, apply: Callable[[], None]) -> None:
        """Call `apply` when the lane's result fits."""
        self.waiting[lane] = result, apply
        self.waiting_bytes += _memory_bytes(result)
        self._wanted.set()

    def forget(self, partition: Partition) -> None:
        """Drop the results of a partition that is no longer active. Its next holder runs their handlers again."""
        for lane in partition.lanes.values():
            if lane in self.waiting:
                self.discard(lane)

    def discard(self, lane: Lane) -> None:
        """Drop a lane's waiting result."""
        result, _ = self.waiting.pop(lane)
        self.waiting_bytes -= _memory_bytes(result)

    async def try_apply(self, lane: Lane, now_s: float, *, borrow: bool = False) -> None:
        """Apply a lane's waiting result if it has one, and the result fits."""
        if (waiting := self.waiting.get(lane)) is not None:
            result, apply = waiting
            fits = await self.take(lane, result.entry, result.receipts, now_s, events=result.events, borrow=borrow)
            if fits and self.waiting.get(lane) is waiting:
                self.discard(lane)
                apply()

    async def apply_waiting(self) -> None:
        """Apply the waiting results as room becomes free."""
        while True:
            await self._wanted.wait()
            await asyncio.sleep(POLL_S)
            now_s = self._store.bucket.now()
            for lane in list(self.waiting):
                await self.try_apply(lane, now_s)
            if not self.waiting:
                self._wanted.clear()

    async def keep_growing(self) -> None:
        """Enlarge the bucket while results need room in it."""
        while True:
            await self._is_filling.wait()
            await asyncio.sleep(POLL_S)
            self._is_filling.clear()
            await self._store.grow()


def _memory_bytes(result: Transaction) -> int:
    return result.entry.size + sum(each.size for each in result.events)


def _new_chunk_bytes(before: KeyEntry, entry: KeyEntry, inline: int) -> int:
    state = len(entry.state)
    reminders = entry.size - state
    has_new_state = state > inline and entry.state != before.state
    has_new_reminders = reminders > inline // 2 and entry.reminders != before.reminders
    return has_new_state * state + has_new_reminders * reminders


def _stored_bytes(key: str, entry: KeyEntry) -> int:
    messages = bool(entry.size) + bool(entry.reminders)  # A key with reminders is also in their index.
    return entry.size + messages * (OVERHEAD_BYTES + 2 * len(key))

"""Removes the markers of deleted keys from the bucket of an entity, without letting their states return.

nats-server 2.15 does not record that it has removed an overwritten message. After a kill, it reads its files again, and
an old state becomes current unless a later message of its key hides it. A marker can therefore go only when the file
with the old state is gone, or is the marker's own file. That holds for the first message of a stream.

So the bucket is cleaned from its front, like a log-structured store. A value is written again, which moves it to the
end, and a marker is replaced by one that expires. Each write is a compare-and-set, so it loses to the key's holder. A
pass ends at a message that must not be moved, such as a page of replies, which expires or is rewritten by itself.

The next pass starts only after the bucket has gained a message for every two values that this pass has moved. Each new
key therefore pays for a bounded number of writes.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Container
from contextlib import suppress

from .._support._storage_defaults import FORGOTTEN_S
from ..errors import AgentBusError, Conflict
from ..messaging._durable._seen_horizon import horizon_s
from ..storage import Delete, Entry, Put
from ..storage._bucket_reserve import using_reserve
from ..storage._pending_write import PendingWrite
from ..transports._current_reads import read_current
from ..transports._interface import StreamState
from ._events import replays
from ._store import EntityStore

CHECK_S = 600.0
FULL_AT = 7 / 8
"""A bucket that is this full may never gain those messages."""
MIN_MESSAGES = 2000
SAMPLES = 32
MIN_MARKERS = 4
"""A pass starts only if this many of the samples are markers."""
BATCH = 100
BATCH_BYTES = 256 << 10
COUNT_KEY = "compacted"
"""Holds the number of messages from which the next pass may start."""
_MOVABLE = re.compile(rf"(key|due|chunk|seen)\..+|receipts\.\d+(\.events.*)?|types|secret|{COUNT_KEY}")
"""The keys that never expire, and whose revisions fence nothing."""


class Compactor:
    """Cleans the bucket of one entity class while this copy holds the first partition."""

    def __init__(self, store: EntityStore, held: Container[int]) -> None:
        self._store = store
        self._bucket = store.bucket
        self._held = held

    async def remove_markers(self) -> None:
        """Run a pass whenever it is due, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_S)
            if 0 in self._held and not self._store.has_one_key:  # The front of a shared bucket belongs to others.
                with suppress(AgentBusError):  # The next check continues at the front.
                    state, _ = await read_current(self._store.transport, self._bucket.name)
                    if await self._is_due(state):
                        removed, moved = await self._clean(state.last)
                        await self._write([Put(COUNT_KEY, b"%d" % (state.messages - removed + moved // 2))])

    async def _is_due(self, state: StreamState) -> bool:
        if state.messages < MIN_MESSAGES:
            return False
        count = await self._bucket.latest(COUNT_KEY, confirmed=False)
        if count is not None and state.messages < int(count.entry.value) and state.fullest[1] < FULL_AT:
            return False
        step = (state.last - state.first) // SAMPLES
        samples = [await self._bucket.first_after("key.>", state.first + step * index) for index in range(SAMPLES)]
        return sum(each is not None and each.entry.deleted for each in samples) >= MIN_MARKERS

    async def _clean(self, end: int) -> tuple[int, int]:
        """Empty the front of the bucket, at most up to a revision. Return the numbers of removed and moved keys."""
        before_s = horizon_s((await self._store.read_log_end()).state)
        removed = 0
        moved = 0
        while 0 in self._held and (entries := await self._read_front(end)):
            changes = [_change(entry, before_s) for entry in entries]
            with suppress(Conflict):  # A holder has written one of the keys, which has left the front.
                await self._write(changes)
                removed += sum(isinstance(change, Delete) for change in changes)
                moved += sum(isinstance(change, Put) for change in changes)
        return removed, moved

    async def _read_front(self, end: int) -> list[Entry]:
        entries: list[Entry] = []
        size = 0
        while len(entries) < BATCH and size < BATCH_BYTES:
            found = await self._bucket.first_after(">", entries[-1].revision if entries else 0)
            if found is None or found.entry.revision > end or not _MOVABLE.fullmatch(found.entry.key):
                break
            entries.append(found.entry)
            size += len(found.entry.value)
        return entries

    async def _write(self, changes: list[Put | Delete]) -> None:
        with using_reserve():  # A full bucket gets room by these writes.
            await PendingWrite(self._bucket, changes).send()


def _change(entry: Entry, before_s: float) -> Put | Delete:
    # A page that is moved again and again would never look old to `ReplayPages`.
    is_old_page = entry.key.startswith("seen.") and replays().Page.from_bytes(entry.value).newest_us < before_s * 1e6
    if entry.deleted or is_old_page:
        return Delete(entry.key, entry.revision, ttl_s=FORGOTTEN_S)
    return Put(entry.key, entry.value, entry.revision)

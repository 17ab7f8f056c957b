"""Caches long journals, so that checking a signal reads only the new values.

A turn with a thousand signals would otherwise be read a thousand times. Values are only ever appended, so what was read
stays valid unless the journal was removed or rolled back. Each read therefore confirms the last known value first.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing

from ..messaging._bus import Bus
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed
from ..storage._store_interface import Entry as Value
from ._codec import decode
from ._journal_store import JournalStore
from ._journal_values import confirmed_values
from ._journal_writer import key_of
from ._replay_state import ReplayState

SHORT_VALUES = 16
"""A journal with at most this many values is cheap to read again."""
CACHED_BYTES = 16 << 20
VALUE_BYTES = 1000
"""The approximate memory that the decoded entries of a value take in addition to their content."""


class _KnownJournal:
    """The values of one journal that have been read.

    Attributes:
        count: The number of these values.
        size: Their approximate size in memory.
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._forget()

    def _forget(self) -> None:
        self._replay = ReplayState()
        self._last: Value | None = None
        self.count = 0
        self.size = 0

    async def read(self, bucket: Bucket, key: str, what: str) -> ReplayState:
        async with self._lock:
            if self._last is not None and await get_confirmed(bucket, self._last.key) != self._last:
                self._forget()
            if self._replay.ended is None:
                await self._read_new(bucket, key, what)
            return self._replay

    async def _read_new(self, bucket: Bucket, key: str, what: str) -> None:
        async with aclosing(confirmed_values(bucket, key, what, self.count)) as values:
            while self._replay.ended is None and (value := await anext(values, None)):
                for entry in decode(value.value, what):
                    self._replay.read(entry)
                self._last = value
                self.count += 1
                self.size += len(value.value) + VALUE_BYTES


class JournalCache:
    """A node's most recently read journals. Get it with `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._store = bus.shared(JournalStore)
        self._journals: dict[str, _KnownJournal] = {}  # the least recently used first

    async def read(self, agent: str, turn: str) -> ReplayState:
        """Like `TurnJournal.read`, but the caller must not change the result, and a later call may add to it."""
        bucket = await self._store.bucket()
        key = key_of(agent, turn)
        journal = self._journals.pop(key, None) or _KnownJournal()
        self._journals[key] = journal
        try:
            return await journal.read(bucket, key, f"turn {turn}")
        finally:
            if journal.count <= SHORT_VALUES or journal.size > CACHED_BYTES:
                self._journals.pop(key, None)
            size = sum(each.size for each in self._journals.values())
            while size > CACHED_BYTES:
                size -= self._journals.pop(next(iter(self._journals))).size

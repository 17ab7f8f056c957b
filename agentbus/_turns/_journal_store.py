"""Opens the journals of durable turns."""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary

from .._support._storage_defaults import default
from ..messaging._bus import Bus
from ..messaging._sites._site_placement import site_of
from ..storage._key_value_bucket import Bucket, UnconfirmedBucket
from ._journal_feed import JournalFeeds
from ._journal_writer import TurnJournal, key_of

BUCKET = "checkpoints"
"""The bucket in which agents may write the keys under their own name."""
BUCKET_BYTES = default(256 << 20)
ENDED_S = 3600.0
"""Minimum seconds for which a journal is kept after its turn has ended."""


class JournalStore:
    """A node's access to the journals of durable turns. Get it with `Bus.shared`.

    Attributes:
        running: The journals that this node has claimed, by agent and turn.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._lock = asyncio.Lock()
        self._bucket: Bucket | None = None
        self.running: WeakValueDictionary[tuple[str, str], TurnJournal] = WeakValueDictionary()

    async def bucket(self) -> Bucket:
        """Return the bucket, which is created on first use. Raises `StorageFailed`, `Unauthorized`."""
        async with self._lock:  # Later callers must not overtake those that wait for the first use.
            if self._bucket is None:
                self._bucket = await UnconfirmedBucket.open(
                    self._bus.transport,
                    BUCKET,
                    realm=self._bus.subjects.realm,
                    max_bytes=BUCKET_BYTES,
                    site=site_of(self._bus.transport),
                )
            return self._bucket

    async def journal(self, agent: str, turn: str, admission: bytes = b"") -> TurnJournal:
        """The journal of a turn of that agent. For `admission`, see `TurnJournal`."""
        return TurnJournal(await self.bucket(), key_of(agent, turn), turn, self._bus.shared(JournalFeeds), admission)

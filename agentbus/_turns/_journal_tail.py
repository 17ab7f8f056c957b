"""Reads the present and future values of a journal for a reader that its writer does not know, such as a viewer.

A watch would hold a consumer for each reader, and a stream allows only 1,000. The writer therefore publishes an empty
notice on the journal's own subject whenever it has stored something for readers. The broker drops that notice if nobody
follows the turn. A reader reacts by reading the journal's newest value, and then any values that it has missed.

A notice has no content, so it needs no signature, and a lost or forged one only changes when the journal is read.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress

from .._concurrency._tasks import cancel, spawn, wait_for_event
from ..errors import AgentBusError, Closed, NotConnected, StorageFailed
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed, stream_of
from ..storage._store_interface import Entry as Value
from ..storage.turns._model import missing
from ._journal_feed import JournalFeeds
from ._journal_values import CONCURRENT_READS, number_of

RETRY_S = 0.5
"""Seconds after which a failed read is repeated."""
REREAD = 2
"""A reader that has not seen each write reads this many old values again, to notice a restored turn that differs."""


class JournalTail:
    """Follows one journal until `close`.

    Args:
        key: The prefix of the journal's keys.
        turn: The turn's id, for errors.
    """

    def __init__(self, feeds: JournalFeeds, bucket: Bucket, key: str, turn: str) -> None:
        self._feeds = feeds
        self._bucket = bucket
        self._key = key
        self._turn = turn
        self._values: deque[Value] = deque()  # read, but not yet returned
        self._newest = -1  # the number of the newest value that is known to be stored
        self._reading: asyncio.Task[None] | None = None  # outlives a cancelled `next`, because it may take long
        self._changed = asyncio.Event()
        self._changed.set()
        self._notices = 0  # since the last read of the newest value
        self._subscription = feeds.follow(key, self._wake)

    def _wake(self) -> None:
        self._notices += 1
        self._changed.set()

    def close(self) -> None:
        cancel(self._reading)
        self._feeds.unfollow(self._subscription)

    async def next(self, number: int, timeout_s: float) -> Value | None:
        """Read the journal after a notice or after `timeout_s`. Raises `TurnNotFound` if the journal was removed.

        Returns:
            The value with this number, an earlier value again, or None.
        """
        if not self._values:
            if self._reading is None:
                if number > self._newest:
                    await wait_for_event(self._changed, timeout_s)
                if self._feeds.is_closed:
                    raise Closed(f"the node has stopped. Follow the turn {self._turn!r} on another node.")
                self._reading = spawn(self._read(number), f"read turn {self._turn}", expected=AgentBusError)
            await asyncio.wait((self._reading,))
            reading, self._reading = self._reading, None
            reading.result()
        return self._values.popleft() if self._values else None

    async def _read(self, number: int) -> None:
        with suppress(StorageFailed, NotConnected):
            if number > self._newest:
                await self._read_newest(number)
            else:
                await self._read_missed(number)
            return
        await asyncio.sleep(RETRY_S)
        self._changed.set()

    async def _read_newest(self, number: int) -> None:
        self._changed.clear()
        notices = self._notices
        self._notices = 0
        newest = await stream_of(self._bucket).newest(f"{self._key}.*")
        if newest is None or newest.entry.deleted:
            if (number or newest) and await get_confirmed(self._bucket, f"{self._key}.0") is None:
                raise missing(self._turn)
            return
        self._newest = number_of(newest.entry)
        if self._newest < number or (self._newest == number and notices == 1):
            self._values.append(newest.entry)
        else:
            await self._read_missed(max(0, number - REREAD))

    async def _read_missed(self, number: int) -> None:
        keys = [f"{self._key}.{each}" for each in range(number, min(number + CONCURRENT_READS, self._newest + 1))]
        values = await asyncio.gather(*map(self._bucket.get, keys))
        for key, value in zip(keys, values, strict=True):
            if (found := value or await get_confirmed(self._bucket, key)) is None:
                raise missing(self._turn)
            self._values.append(found)

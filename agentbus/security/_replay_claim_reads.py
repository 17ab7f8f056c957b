"""Obtain the claim records of all nodes for one page, but transfer only the records that have changed.

**Why this is safe.** The cache holds every stored record up to some revision. A read continues from there to the end of
the stream. A record that is rewritten meanwhile moves towards the end, so the read cannot miss it. The result counts
only if it reaches a revision that the leader has confirmed, usually the node's own write, so a deposed leader hides
nothing. In any case of doubt, all records are read from the leader.

No node is ever declared to be gone. A former worker's record still counts, from the cache, and a worker that returns is
found by its write.

**Why the cost is not constant.** A node reads one record for each node that has written since its last read.

* It cannot rely on another node's summary of the records, because any member may write one, and omit a completed event.
* It cannot rely on the log's deduplication, because a member can make the broker deliver the same position again.
* The copies of an agent cannot share one record, because a compromised copy could then erase the others' claims.
* An entry for each event that can only be created would make a single event cheaper. However, a burst would need one
  write for each event instead of one for each batch, and the entries could expire only if the records were kept too.
* It cannot read them with one batched direct get. That permission would let a member publish on any subject, because
  the reply repeats a stored body under a reply subject that the broker does not check.
"""

from __future__ import annotations

import asyncio
from itertools import pairwise, starmap
from math import inf

from ..errors import StorageFailed
from ..transports._interface import StoredMessage, Transport
from ._replay_claim_records import ClaimRecord

RELIST_S = 600.0
"""Seconds after which all records are read again, so that expired and purged records leave the cache."""
READ_COST_S = 0.00025
"""The approximate time by which each record prolongs a read of all records."""
MIN_ROUND_TRIPS = 3
"""If a read of all records takes less time than this many round trips, a scan for the changes would be slower."""


class RecordCache:
    """The known records of one page.

    Attributes:
        messages: The stored records, by subject.
        size: The total size of their bodies, in bytes.
        revision: The next read starts after this revision. All stored records up to it must be in the cache.
        outdated: The subject of a record that is known to have changed, or an empty string.
        changes: The number of records that had changed at the last read.
        listed_s: The loop time at which all records were last read.
    """

    __slots__ = ("_final", "changes", "listed_s", "messages", "outdated", "revision", "size")

    def __init__(self) -> None:
        self.messages: dict[str, StoredMessage] = {}
        self.size = 0
        self.revision = 0
        self.outdated = ""
        self.changes = 0
        self.listed_s = -inf
        self._final: dict[str, ClaimRecord] = {}  # parsed records without tentative claims, which nothing modifies

    def add(self, message: StoredMessage) -> None:
        """Replace a node's record."""
        replaced = self.messages.get(message.subject)
        self.size += len(message.body) - (len(replaced.body) if replaced else 0)
        self.messages[message.subject] = message
        self._final.pop(message.subject, None)

    def clear(self, now_s: float) -> None:
        """Forget all records, because they are being read again."""
        self.messages.clear()
        self._final.clear()
        self.size = 0
        self.revision = 0
        self.listed_s = now_s

    def others(self, own_subject: str) -> dict[str, ClaimRecord]:
        """Return the unsettled records of the other nodes, by subject."""
        return {each: self._final.get(each) or self._parse(each) for each in self.messages if each != own_subject}

    def is_continued_by(self, changes: list[StoredMessage]) -> bool:
        """Return whether `changes` has all records that are known to be after `revision`. A restore loses some."""
        found = {message.subject: message.sequence for message in changes}
        later = (message for message in self.messages.values() if message.sequence > self.revision)
        is_missing = bool(self.outdated) and self.outdated not in found
        return not is_missing and all(found.get(message.subject, 0) >= message.sequence for message in later)

    def _parse(self, subject: str) -> ClaimRecord:
        record = ClaimRecord.parse(self.messages[subject])
        if not record.tentative:
            self._final[subject] = record
        return record


class RecordReader:
    """Reads the stream of claims for one node."""

    def __init__(self, transport: Transport, stream: str, timeout_s: float) -> None:
        self._transport = transport
        self._stream = stream
        self._timeout_s = timeout_s
        self._round_trip_s = inf  # of the fastest call

    def note_round_trip(self, seconds: float) -> None:
        """Record the duration of a call. Writes count too, because parallel reads delay one another."""
        self._round_trip_s = min(self._round_trip_s, seconds)

    async def last(self, pattern: str) -> StoredMessage | None:
        """Return the newest matching record."""
        began_s = _now_s()
        message = await self._transport.last(self._stream, pattern, timeout_s=self._timeout_s)
        self.note_round_trip(_now_s() - began_s)
        return message

    async def after(self, pattern: str, revision: int) -> StoredMessage | None:
        """Return the first matching record after a revision."""
        began_s = _now_s()
        message = await self._transport.after(self._stream, pattern, revision, timeout_s=self._timeout_s)
        self.note_round_trip(_now_s() - began_s)
        return message

    async def refresh(self, cache: RecordCache, pattern: str, revision: int) -> None:
        """Make each cached record at least as new as it was at `revision`, which the leader has confirmed."""
        since = cache.revision
        messages = None
        if 0 < since <= revision and _now_s() < cache.listed_s + RELIST_S:
            messages = await self._read_changes(cache, pattern, revision)
        if messages is None or not cache.is_continued_by(messages):
            messages = await self._read_all(list(cache.messages), pattern, revision)
            cache.clear(_now_s())
        for message in messages:
            cache.add(message)
        cache.changes = sum(message.sequence > since for message in messages)
        cache.revision = revision
        cache.outdated = ""

    async def _read_changes(self, cache: RecordCache, pattern: str, revision: int) -> list[StoredMessage] | None:
        """Return all records after the cache's revision, or None if a read of all records is quicker or safer.

        Each change costs a round trip, so several ranges of revisions are scanned in parallel.
        """
        span = revision - cache.revision
        expected = min(cache.changes, span)
        round_trips = int((len(cache.messages) + 1) * READ_COST_S / max(READ_COST_S, self._round_trip_s))
        if round_trips < MIN_ROUND_TRIPS:
            return None
        ranges = 1 + 2 * expected // round_trips  # The changes are spread unevenly, so half of the time is a reserve.
        if expected + ranges >= len(cache.messages):
            return None
        found: dict[int, StoredMessage] = {}

        async def scan(position: int, end: float) -> bool:
            """Return whether the scan has reached `end`. Faster writers can keep the stream's end out of reach."""
            for _ in range(round_trips):
                if position >= end:
                    break
                if (message := await self.after(pattern, position)) is None:
                    return end == inf  # Otherwise, this server lacks the confirmed revision.
                position = message.sequence
                found[position] = message
            return position >= end

        bounds = [cache.revision + span * index // ranges for index in range(ranges + 1)]
        if not all(await asyncio.gather(*starmap(scan, pairwise(bounds)))):
            return None
        # This scan must be the last, because it finds the records that have left a range meanwhile.
        if not await scan(max(found, default=revision), inf):
            return None
        return [found[sequence] for sequence in sorted(found)]

    async def _read_all(self, known: list[str], pattern: str, revision: int) -> list[StoredMessage]:
        """Read the record of every node. This takes one round trip, or two if a subject is not `known`."""

        async def read(subjects: list[str]) -> list[StoredMessage]:
            *messages, newest = await asyncio.gather(*map(self.last, (*subjects, pattern)))
            if newest is None or newest.sequence < revision:  # A deposed leader still answers reads for some time.
                raise StorageFailed(f"{pattern}: the server that answered does not have the latest claims")
            return [message for message in messages if message is not None]

        listed, messages = await asyncio.gather(
            self._transport.subjects(self._stream, pattern, timeout_s=self._timeout_s), read(known)
        )
        if new := sorted(listed.keys() - known):
            messages += await read(new)
        return messages


def _now_s() -> float:
    return asyncio.get_running_loop().time()

"""Keep a `RegisterReplica` and the register's stream in sync.

Every write expects the sequence number of the whole stream's newest record. Two enrollers therefore never decide on the
same state, and need no lease. A lease would not help while the storage is down.

Enrollers may not consume the stream, so each record takes one request. Renewals leave gaps of any length between the
records. A reader therefore divides the unread sequence numbers into ranges, and reads these ranges in parallel. The
stream has one record for each key, so their order does not matter.

A record that is replaced during a read leaves a gap, and moves beyond the ranges. A reader that has found a gap
therefore also reads the records that were stored in the meantime.
"""

from __future__ import annotations

import asyncio
import secrets
from bisect import insort
from math import ceil

from ..._concurrency._tasks import OwnedTasks
from ..._support._storage_defaults import FOREVER, default
from ...transports._interface import StoredMessage, Transport
from ...transports._stream_specs import StreamLimits, StreamSpec
from ._permissions import register_stream
from ._register_replica import RegisterReplica

REGISTER_BYTES = default(64 << 20)
"""Space for about 100,000 records. A record is deleted a week after its node's enrolment has expired."""
CALL_S = 5.0
PARALLEL_READS = 128


def register_spec(realm: str, replicas: int) -> StreamSpec:
    """Describe the register's stream."""
    return StreamSpec(
        name=register_stream(realm),
        subjects=(f"{realm}.register.>",),
        limits=StreamLimits(max_bytes=REGISTER_BYTES, max_age_s=FOREVER, replicas=replicas),
        per_subject=1,
        message_ttl=True,
        refuse_when_full=True,
        shrink=False,
    )


def _split(ranges: list[range]) -> list[range]:
    """Halve the longest range, until there are `PARALLEL_READS` ranges or each has one sequence number."""
    ranges = sorted(ranges, key=len)
    while len(ranges) < PARALLEL_READS and len(ranges[-1]) > 1:
        longest = ranges.pop()
        middle = len(longest) // 2
        insort(ranges, longest[:middle], key=len)
        insort(ranges, longest[middle:], key=len)
    return ranges


class RegisterStream:
    """Reads and writes the register's stream for one replica. The methods raise as `Transport.store` does.

    Args:
        keys: A pattern for the keys of the records that the replica needs.
    """

    def __init__(self, replica: RegisterReplica, keys: str = ">") -> None:
        realm = replica.realm.state.public.realm
        self._replica = replica
        self._stream, self._prefix = register_stream(realm), f"{realm}.register."
        self._pattern = self._prefix + keys
        self._position = 0  # the sequence number of the newest known record
        self._unread: list[range] = []  # the sequence numbers before that record that must still be read

    async def read(self, transport: Transport) -> None:
        """Merge the records that were stored since the last call. A cancelled call keeps its progress."""
        await self._read_newest(transport)
        while await self._read_ranges(transport):
            newest = await transport.last(self._stream, self._pattern, timeout_s=CALL_S)
            if newest is not None:
                self._advance(newest)

    async def _read_newest(self, transport: Transport) -> None:
        newest = await transport.last(self._stream, f"{self._prefix}>", timeout_s=CALL_S)
        end = newest.sequence if newest is not None else 0
        if end < self._position:  # The stream was restored, or its newest record has expired.
            self._position = 0
            self._unread.clear()
            self._replica.forget_stream()
        if newest is not None:
            self._advance(newest)

    def _advance(self, newest: StoredMessage) -> None:
        """Merge a record if it is new, and mark the sequence numbers before it as unread."""
        if newest.sequence > self._position:
            self._merge(newest)
            if between := range(self._position + 1, newest.sequence):
                self._unread.append(between)
            self._position = newest.sequence

    async def _read_ranges(self, transport: Transport) -> bool:
        """Merge all unread records, and return whether there were gaps."""
        has_gaps = False
        while self._unread:
            self._unread = _split(self._unread)
            async with OwnedTasks() as tasks:
                reads = [self._read_first(transport, each) for each in self._unread]
                running = [tasks.spawn(each, "read the register", expected=Exception) for each in reads]
                has_gaps |= any(await asyncio.gather(*running))
        return has_gaps

    async def _read_first(self, transport: Transport, unread: range) -> bool:
        """Merge the first record in a range, and shorten the range. Return whether the range began with a gap."""
        found = await transport.after(self._stream, self._pattern, unread.start - 1, timeout_s=CALL_S)
        self._unread.remove(unread)
        if found is not None and found.sequence in unread:
            self._merge(found)
            if rest := range(found.sequence + 1, unread.stop):
                self._unread.append(rest)
        return found is None or found.sequence != unread.start

    def _merge(self, record: StoredMessage) -> None:
        self._replica.merge({record.subject.removeprefix(self._prefix): record.body}, stored=True)

    async def write(self, transport: Transport, key: str, record: bytes, lifetime_s: float | None) -> None:
        """Store a record after a complete `read`. Raises `Conflict` if the stream has changed since then."""
        stored = await transport.store(
            self._prefix + key,
            record,
            message_id=secrets.token_hex(16),
            expected=self._position,
            among=f"{self._prefix}>",
            ttl_s=None if lifetime_s is None else max(1, ceil(lifetime_s)),
            timeout_s=CALL_S,
        )
        self._position = stored.sequence
        self._replica.merge({key: record}, stored=True)

    async def write_missing(self, transport: Transport, now_s: float) -> None:
        """Store the records that only the replica has. Raises `Conflict`, as `write` does."""
        self._replica.expire(now_s)
        for key in self._replica.unstored():
            if key in self._replica.records:
                keep_s = self._replica.keep_s(key)
                await self.write(transport, key, self._replica.records[key], keep_s and keep_s - now_s)

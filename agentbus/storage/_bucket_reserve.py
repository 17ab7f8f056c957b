"""Reserves space in each bucket for deletions and leases.

A cluster counts a write in addition to the value that it replaces. A bucket that has reached its limit therefore
refuses even a deletion marker or the renewal of a lease, and with identities, agents may not purge. The broker has no
second limit, so the writers stop adding data a little earlier.

A writer reads the bucket's size only when it has used its *credit*, which is a small share of the room that it last
saw. The credit shrinks as the bucket fills, and near the limit each write is checked.

Other writers may fill the bucket before a credit is used, so a credit is also limited to a quarter of the reserve.
Concurrent writes would use that up at once, and then all wait for the next read. They therefore get the whole share,
but the *burst credit* above the limit ends when they pause, or when others could have filled the room.

At the limit, a check also needs the value that a write replaces. Queued writes share the reads of the size, and their
values are read in parallel, so that a deletion does not wait for two round trips for each write before it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from itertools import islice
from math import inf
from typing import NoReturn

from ..errors import AgentBusError, StorageFull
from ..transports._interface import Inspecting, Transport
from ._store_interface import Delete, Entry, Put

OVERHEAD_BYTES = 200
"""The approximate size of a stored message without its key and its value."""
MARKER_BYTES = 64
"""The maximum number of bytes by which the headers of a deletion exceed the headers of a value."""
WRITERS = 16
"""The number of writers among which the free room is divided. It grows up to fourfold as the bucket fills."""
FRESH_S = 1.0
"""Seconds after which other writers may have filled the bucket, so that all credits must fit into the reserve."""
FILL_BYTES_PER_S = 500e6
"""The highest rate at which all writers together are assumed to fill a bucket."""
ROOMY_S = 10.0
"""Seconds for which `used_share` trusts a read that has found the bucket less than half full."""
READ_S = 1.0
"""The timeout for reading the size."""
BLIND_S = 5.0
"""Seconds for which writes are not checked after a failed read. The broker still enforces the limit."""
PREFETCH_WRITES, PREFETCH_BYTES = 32, 1 << 20
"""The maximum number and the estimated total size of the queued writes whose keys are read in parallel."""
_PRIVILEGED = ContextVar("agentbus_uses_reserve", default=False)


def reserve_of(max_bytes: int) -> int:
    """Return the size of a bucket's reserve, in bytes."""
    return min(max_bytes // 8, max(32 << 10, max_bytes // 64))


@contextmanager
def using_reserve(allowed: bool = True) -> Generator[None]:
    """Let the writes of a block use the reserve. A context variable also reaches a bucket inside a user's store."""
    token = _PRIVILEGED.set(allowed)
    try:
        yield
    finally:
        _PRIVILEGED.reset(token)


class BucketReserve:
    """One writer's view of the room in a bucket.

    Args:
        last_entry: Returns the last write of a key.
        refused: Called with the last key of each refused write, and the error.

    Attributes:
        keeps_history: Whether a replaced value stays in the bucket. `Bucket.open` sets this.
        size: The size of the reserve, or 0 if it is unknown or the bucket has no limit.
        free: The estimated room outside the reserve, which is negative while the reserve is in use.
    """

    def __init__(
        self,
        transport: Transport,
        stream: str,
        last_entry: Callable[[str], Awaitable[Entry | None]],
        refused: Callable[[str, StorageFull], None],
    ) -> None:
        self._transport = transport
        self._stream = stream
        self._last_entry = last_entry
        self._refused = refused
        self._queue: deque[asyncio.Event] = deque()  # keeps concurrent writes in the order of their calls
        self._read_s = -inf
        self._blind_until_s = -inf
        self._queued_changes: dict[object, Sequence[Put | Delete]] = {}  # for each running call of `admit`
        self._prefetched: dict[str, Entry | None] = {}  # An entry serves only the next queued write of its key.
        self._reads = 0  # the reads of the size that have started
        self._exact_read = 0  # the number of the last read, or 0 if writes were in flight during it
        self._taken = 0  # the bytes that were admitted since the last read
        self._checked_s = -inf  # the end of the last complete check
        self._credit = 0.0
        self._burst_credit = 0.0  # the part of `_credit` that ends at `_burst_until_s`
        self._burst_until_s = -inf
        self._limit = 0
        self._in_flight = 0  # admitted bytes that the broker may not have counted yet
        self._idle = asyncio.Event()
        self._idle.set()
        self.keeps_history = False
        self.size = 0
        self.free = inf

    def admit_nowait(self, changes: Sequence[Put | Delete], now_s: float) -> int | None:
        """Return the bytes that the caller must `release` when the write has ended, or None if it must call `admit`."""
        if _PRIVILEGED.get():
            return 0
        size = sum(map(_stored_bytes, changes))
        if self._queue or not self._has_credit(size, now_s):
            return None
        self._take(size)
        return size

    async def admit(self, changes: Sequence[Put | Delete], now_s: float, timeout_s: float) -> int:
        """Wait for a check of the room. Raise `StorageFull`, or return the bytes that the caller must `release`."""
        size = sum(map(_stored_bytes, changes))
        earlier_reads = self._reads
        call = object()
        self._queued_changes[call] = changes
        try:
            async with self._turn(size):
                if not self._has_credit(size, now_s):
                    # The write itself reports an outage. Waiting for checks that complete is not an outage.
                    with suppress(TimeoutError):
                        async with asyncio.timeout_at(max(now_s, self._checked_s) + timeout_s / 2):
                            await self._check(changes, size, earlier_reads)
                self._take(size)
        finally:
            del self._queued_changes[call]
            for change in changes:
                self._prefetched.pop(change.key, None)
        return size

    async def try_take(self, size: int, now_s: float, *, borrow: bool = False) -> bool:
        """Like `admit`, for a writer that knows how many bytes it adds. Return whether they fit.

        With `borrow`, they may use a quarter of the reserve.
        """
        if not self._queue and self._has_credit(size, now_s):
            self._take(size)
            return True
        async with self._turn(size):
            if not self._has_credit(size, now_s):
                # One read serves all refusals that have waited for it.
                if borrow or self._read_s < now_s or size <= self.free:
                    await self._read()
                if size > self.free + (self.size / 4 if borrow else 0):
                    return False
            self._take(size)
        return True

    async def used_share(self, now_s: float) -> float:
        """Return the estimated share of the bucket that is in use, or 0 if it is unknown or there is no limit."""
        if self._is_stale(now_s):
            async with self._turn(0):
                if self._is_stale(now_s):  # One read serves all callers that have waited for it.
                    await self._read()
        return self._estimated_share()

    def _estimated_share(self) -> float:
        return max(0.0, 1 - (self.free + self.size) / self._limit) if self._limit > 0 else 0.0

    def _is_stale(self, now_s: float) -> bool:
        max_age_s = ROOMY_S if self._estimated_share() < 0.5 else FRESH_S
        return now_s - self._read_s > max_age_s and now_s >= self._blind_until_s

    def release(self, size: int) -> None:
        """Record that an admitted write has been stored or given up."""
        self._in_flight -= size
        if not self._in_flight:
            self._idle.set()
            self._burst_until_s = -inf

    @asynccontextmanager
    async def _turn(self, size: int) -> AsyncGenerator[None]:
        """Wait for all earlier writes.

        A lock would wake one writer per loop iteration, so each write would need a system call of its own. This wakes
        as many writers as the credit is likely to cover.
        """
        woken = asyncio.Event()
        self._queue.append(woken)
        try:
            while self._queue[0] is not woken:
                await woken.wait()
                woken.clear()
            yield
        finally:
            was_first = self._queue[0] is woken
            self._queue.remove(woken)
            if was_first and self._queue and not self._queue[0].is_set():
                covered = min(len(self._queue), max(1, self._credit / max(1, size)))
                for waiting in islice(self._queue, int(covered)):
                    waiting.set()

    def _take(self, size: int) -> None:
        if size and not self._in_flight:
            self._idle.clear()
        self._in_flight += size
        self._taken += size
        self._credit -= size
        self.free -= size

    def _has_credit(self, size: int, now_s: float) -> bool:
        if now_s > self._burst_until_s:
            self._credit -= self._burst_credit
            self._burst_credit = 0.0
        if now_s - self._read_s > FRESH_S and self.size:
            self._credit = min(self._credit, self.size / (4 * WRITERS))
        return size <= self._credit or now_s < self._blind_until_s

    async def _read(self) -> None:
        if not isinstance(self._transport, Inspecting):
            self._credit = inf
            return
        now, in_flight = asyncio.get_running_loop().time, self._in_flight
        asked_s = now()
        self._reads += 1
        self._exact_read = 0
        try:
            state = await self._transport.stream_state(self._stream, timeout_s=READ_S)
        except AgentBusError:
            self._blind_until_s = now() + BLIND_S
            self.free = inf
            return
        limit = state.limits.max_bytes
        self._limit = limit
        self.size = reserve_of(limit) if limit > 0 else 0
        self.free = limit - self.size - state.size - in_flight if limit > 0 else inf
        share = self.free / WRITERS * max(0.25, self.free / limit) if limit > 0 else inf
        self._credit = min(share, self.size / 4) if limit > 0 else inf
        self._read_s = now()
        self._exact_read = 0 if in_flight else self._reads
        self._taken = 0
        is_burst = limit > 0 and (in_flight > 0 or len(self._queue) > 1)
        self._burst_credit = share - self._credit if is_burst else 0.0
        self._burst_until_s = asked_s + self.free / FILL_BYTES_PER_S
        self._credit += self._burst_credit

    async def _check(self, changes: Sequence[Put | Delete], size: int, earlier_reads: int) -> None:
        is_prefetched = all(change.key in self._prefetched for change in changes if isinstance(change, Put))
        if is_prefetched and self._exact_read > earlier_reads and size > self.free:
            # `free` counts the writes since the read as new data. They can cause a wrong refusal, so it needs a new
            # read. A cluster also counts them like that while they are in flight, so only a few may share a read.
            fits_in_flight = self._taken + size <= (self.free + self.size) / 4
            if not self._taken:
                accepted = await self._may_send_when_full(changes)
            elif fits_in_flight and await self._may_send_when_full(changes):
                accepted = True
            else:
                accepted = await self._read_and_decide(changes, size, prefetch=False)
        else:
            accepted = await self._read_and_decide(changes, size, prefetch=not is_prefetched)
        self._checked_s = asyncio.get_running_loop().time()
        if not accepted:
            self._refuse(changes)

    async def _read_and_decide(self, changes: Sequence[Put | Delete], size: int, *, prefetch: bool) -> bool:
        await self._read()
        if size > self.free and not self._exact_read:  # The writes in flight may only replace values.
            await self._idle.wait()
            await self._read()
        if size <= self.free:
            return True
        if prefetch and len(self._queued_changes) > 1:
            await self._prefetch(min(PREFETCH_WRITES, PREFETCH_BYTES // max(1, size)))
        return await self._may_send_when_full(changes)

    async def _prefetch(self, writes: int) -> None:
        """Read the values that the next queued writes replace. A write repeats a failed read, and gets its error."""

        async def read(key: str, call: object) -> None:
            async with asyncio.timeout(READ_S):
                entry = await self._last_entry(key)
            if call in self._queued_changes:  # A cancelled call would not remove the entry.
                self._prefetched[key] = entry

        queued = islice(self._queued_changes.items(), writes)
        calls = {change.key: call for call, changes in queued for change in changes if isinstance(change, Put)}
        reads = [read(key, call) for key, call in calls.items() if key not in self._prefetched]
        await asyncio.gather(*reads, return_exceptions=True)

    async def _replaced_entry(self, key: str) -> Entry | None:
        return self._prefetched[key] if key in self._prefetched else await self._last_entry(key)

    def _refuse(self, changes: Sequence[Put | Delete]) -> NoReturn:
        error = StorageFull(
            f"stream {self._stream} is full, except for the {self.size:,} bytes that are reserved for deletions "
            "and leases. Delete or purge the keys that are not needed, or raise max_bytes. For very small values "
            "and in a bucket with history, use purge, because delete keeps a marker and the older revisions"
        )
        self._refused(changes[-1].key, error)
        raise error

    async def _may_send_when_full(self, changes: Sequence[Put | Delete]) -> bool:
        if any(isinstance(change, Put) and len(change.value) >= self._transport.max_payload for change in changes):
            return True  # The transport raises `PayloadTooLarge`, which more room would not cure.
        # Headers, older revisions and permanent markers add bytes too, so they may use only half of the reserve.
        has_slack = self.free > -self.size / 2
        if all(isinstance(change, Delete) and (has_slack or change.ttl_s) for change in changes):
            return True
        entries = await asyncio.gather(*(self._replaced_entry(change.key) for change in changes))
        growth = 0
        for change, entry in zip(changes, entries, strict=True):
            if change.expected not in (None, entry.revision if entry else 0):
                return True  # The broker reports the conflict.
            growth += _stored_bytes(change)
            if entry and (has_slack or not self.keeps_history):
                growth -= _stored_bytes(Put(entry.key, entry.value))
        return growth <= (max(0, self.free) if has_slack else -MARKER_BYTES * len(changes))


def _stored_bytes(change: Put | Delete) -> int:
    return OVERHEAD_BYTES + len(change.key) + (len(change.value) if isinstance(change, Put) else 0)

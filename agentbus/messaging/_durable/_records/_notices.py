"""Lets a busy durable handler publish its first event without writing a record before it.

A handler runs one event at a time by default, so a second write for each event would halve its rate. But the published
event is a complete record of the call, if a successor can find it in the log:

1. The worker stores a *notice* for a block of the log's sequence numbers. It names the published type, and a position
   of the log that precedes these events. For `NOTICE_S`, it covers the handlers of all events in the block.
2. A covered event has a header with its cause's sequence number, and the address of the missing record.
3. A successor that finds no record reads the notices of its event's block, and searches the log for that header.

An attempt that fails, or that makes a second call, writes its record as usual. With sites, the outbox takes the place
of the log.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2s
from math import inf
from typing import NamedTuple

from google.protobuf.message import DecodeError

from ....errors import SubjectError
from ....transports._interface import Stored, StoredMessage
from ..._bus import Bus
from ..._sites._site_placement import outbox_name
from ._codec import PublishingNotice
from ._stream import RecordStream
from ._sweeper import Leftovers, RecordSweeper

WORK_HEADER = "Agentbus-Work"
BLOCK = 4096
NOTICE_S = 30.0
BUSY_S = 1.0
"""A worker uses notices only if it has published within this time. It also bounds the age of a covered attempt."""
LONGEST_WRITE_S = 60.0
SEARCH_S = NOTICE_S + 2 * LONGEST_WRITE_S
"""How long after its notice an event can be stored, even if the broker is slow."""
KEPT_SEARCHES = 8
SEGMENT = 32
SEGMENTS = 16


class _Notice(NamedTuple):
    block: int
    until_s: float
    stored: asyncio.Future[int]


class _NoticeSource(NamedTuple):
    stream: str
    pattern: str


@dataclass(slots=True)
class _Search:
    """What a worker has found for one block. `found` has the positions of the events, by their `WORK_HEADER`."""

    block: int
    began_s: float = -inf
    found: dict[str, Stored] = field(default_factory=dict[str, Stored])
    reached: dict[_NoticeSource, int] = field(default_factory=dict[_NoticeSource, int])

    def add(self, stream: str, message: StoredMessage) -> None:
        cause, _, rest = (message.headers or {}).get(WORK_HEADER, "").partition(" ")
        if cause.isascii() and cause.isdecimal() and len(cause) < 20 and int(cause) // BLOCK == self.block:
            self.found.setdefault(f"{cause} {rest.partition(' ')[0]}", Stored(stream=stream, sequence=message.sequence))


def block_token(sequence: int) -> str:
    """Return the token that follows the scope in the subjects of the notices for an event."""
    return f"ahead-{sequence // BLOCK}"


class PublishingNotices:
    """The notices of one worker. Its coroutines raise the errors of `RecordStream`.

    Args:
        consumer: The broker's consumer for the worker's events, which is also the token of its records.
    """

    def __init__(self, bus: Bus, consumer: str) -> None:
        self._bus = bus
        self._stream = bus.shared(RecordStream)
        self._consumer = consumer
        self._last: Stored | None = None  # the last event that a handler has published
        self._published_s = -inf
        self._notices: dict[str, _Notice] = {}  # by type
        self._searches: dict[int, _Search] = {}  # by block
        self._searching = asyncio.Lock()

    # -- publishing ----------------------------------------------------------------------------------------------------

    def published(self, stored: Stored) -> None:
        """Register an event that a handler has just published."""
        self._last = stored
        self._published_s = self._bus.loop.time()

    async def cover(self, sequence: int, type_name: str) -> bool:
        """Return whether the handler of the event `sequence` may now publish this type with `WORK_HEADER`."""
        now = self._bus.loop.time()
        if self._last is None or now - self._published_s > BUSY_S:
            return False
        notice = self._notices.get(type_name)
        if notice is None or notice.block != sequence // BLOCK or notice.until_s < now:
            notice = self._notices[type_name] = self._store_notice(sequence, type_name, self._last, now)
        if not notice.stored.done():
            await asyncio.wait([notice.stored])
        if notice.stored.exception() is not None:
            self._notices.pop(type_name, None)
            return False
        return self._bus.loop.time() - now < BUSY_S

    def _store_notice(self, sequence: int, type_name: str, last: Stored, now: float) -> _Notice:
        block = sequence // BLOCK
        notice = PublishingNotice(
            type=type_name, after=last.sequence, is_in_outbox=last.stream != self._stream.streams.log
        ).SerializeToString()
        # A random name would differ in a simulation's replay. If a notice replaces an equal one, it covers more.
        name = blake2s(notice, digest_size=8).hexdigest()
        subject = self._stream.subject(self._bus.node, "calls", self._consumer, block_token(sequence), name)
        stored = self._stream.write(subject, notice)
        leftovers = Leftovers(subject, pieces={subject})
        sweeper = self._bus.shared(RecordSweeper)
        sweeper.remove_once_settled(leftovers, self._consumer, (block + 1) * BLOCK, is_acknowledged=False)
        return _Notice(block, now + NOTICE_S, stored)

    # -- searching -----------------------------------------------------------------------------------------------------

    async def find(self, sequence: int, address: str, since_s: float) -> tuple[str, StoredMessage] | None:
        """Return the event that an earlier attempt has published without a record, and its stream.

        Args:
            since_s: The loop time by which that attempt had ended. A later search serves all events of its block.
        """
        async with self._searching:
            search = self._searches.setdefault(sequence // BLOCK, _Search(sequence // BLOCK))
            if len(self._searches) > KEPT_SEARCHES:
                del self._searches[next(iter(self._searches))]
            if search.began_s <= since_s:
                began_s = self._bus.loop.time()
                await self._search(search, sequence)
                search.began_s = began_s
        if (stored := search.found.get(f"{sequence} {address}")) is None:
            return None
        event = await self._bus.transport.after(stored.stream, ">", stored.sequence - 1)
        return (stored.stream, event) if event is not None and event.sequence == stored.sequence else None

    async def _search(self, search: _Search, sequence: int) -> None:
        subjects = self._bus.subjects
        streams = self._stream.streams
        windows: list[tuple[int, _NoticeSource, float]] = []
        pattern = self._stream.subject("*", "calls", self._consumer, block_token(sequence), "*")
        for message in await self._stream.all_of(pattern):
            with suppress(DecodeError, UnicodeDecodeError, SubjectError):  # Any member can write a notice.
                notice = PublishingNotice.FromString(message.body)
                stream = outbox_name(subjects.realm) if notice.is_in_outbox and streams.place else streams.log
                for each in subjects.durables(notice.type) if notice.type else ():
                    windows.append((notice.after, _NoticeSource(stream, each), message.time_s + SEARCH_S))
        for after, source, until_s in sorted(windows):
            start = max(after, search.reached.get(source, 0))
            search.reached[source] = await self._read_window(search, source, start, until_s)

    async def _read_window(self, search: _Search, source: _NoticeSource, after: int, until_s: float) -> int:
        """Search the events that were stored up to a time, and return the position up to which all were read.

        A durable handler may lack the permissions for an ordered consumer, so this reads segments side by side.
        """
        transport = self._bus.transport
        newest = await transport.last(*source)
        end = 0 if newest is None else newest.sequence
        reached = after

        async def read_segment(start: int) -> StoredMessage | None:
            """Return the first event that follows the segment, or that was stored too late."""
            nonlocal reached
            message = await transport.after(*source, start)
            while message is not None and message.sequence <= min(end, start + SEGMENT) and message.time_s <= until_s:
                search.add(source.stream, message)
                reached = max(reached, message.sequence)
                message = await transport.after(*source, message.sequence)
            return message

        while after < end:
            starts = range(after, min(end, after + SEGMENTS * SEGMENT), SEGMENT)
            following = (await asyncio.gather(*map(read_segment, starts)))[-1]
            if following is None or following.time_s > until_s:
                break
            after = following.sequence - 1
        return reached

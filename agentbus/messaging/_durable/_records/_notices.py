"""Lets a busy durable handler publish its first event without writing a record before it.

A handler runs one event at a time by default, so a second write for each event would halve its rate. But the published
event is a complete record of the call, if a successor can find it in the log:

1. The worker stores a *notice* for a block of the log's sequence numbers. It names the published type, and a position
   of the log that precedes these events. For `NOTICE_S`, it covers the handlers of all events in the block.
2. A covered event has a header with its cause's sequence number, and the address of the missing record.
3. A successor that finds no record reads the notices of its event's block, and searches the log for that header.

An attempt that fails, or that makes a second call, writes its record as usual. With sites, an event reaches the log
only later, so each call is recorded.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from google.protobuf.message import DecodeError

from ...._support._storage_defaults import STORAGE_S
from ....errors import StorageFailed, SubjectError
from ....transports._interface import Stored, StoredMessage, has_custom_permissions
from ..._bus import Bus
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


class _Notice(NamedTuple):
    block: int
    until_s: float
    stored: asyncio.Future[int]


@dataclass(slots=True)
class _Search:
    """What a worker has found for one block. `reached` has the position up to which each type has been searched."""

    began_s: float = -inf
    found: dict[str, int] = field(default_factory=dict[str, int])
    reached: dict[str, int] = field(default_factory=dict[str, int])


def block_token(sequence: int) -> str:
    """Return the token that follows the scope in the subjects of the notices for an event."""
    return f"ahead-{sequence // BLOCK}"


class PublishingNotices:
    """The notices of one worker. Its coroutines raise the errors of `RecordStream`.

    Args:
        scope: The token of the worker's records.
        consumer: The broker's consumer for these events, or an empty string for a singleton.
    """

    def __init__(self, bus: Bus, scope: str, consumer: str) -> None:
        self._bus = bus
        self._stream = bus.shared(RecordStream)
        self._scope = scope
        self._consumer = consumer
        self._position = 0  # that of the last event that a handler has published
        self._published_s = -inf
        self._notices: dict[str, _Notice] = {}  # by type
        self._searches: dict[int, _Search] = {}  # by block
        self._searching = asyncio.Lock()

    # -- publishing ----------------------------------------------------------------------------------------------------

    def published(self, stored: Stored) -> None:
        """Register an event that a handler has just published."""
        # The documented permissions of a durable handler do not allow the ordered consumer of a search.
        if stored.stream == self._stream.streams.log and not has_custom_permissions(self._bus.transport):
            self._position = stored.sequence
            self._published_s = self._bus.loop.time()

    async def cover(self, sequence: int, type_name: str) -> bool:
        """Return whether the handler of the event `sequence` may now publish this type with `WORK_HEADER`."""
        now = self._bus.loop.time()
        if now - self._published_s > BUSY_S:
            return False
        notice = self._notices.get(type_name)
        if notice is None or notice.block != sequence // BLOCK or notice.until_s < now:
            notice = self._notices[type_name] = self._store_notice(sequence, type_name, now)
        if not notice.stored.done():
            await asyncio.wait([notice.stored])
        if notice.stored.exception() is not None:
            self._notices.pop(type_name, None)
            return False
        return self._bus.loop.time() - now < BUSY_S

    def _store_notice(self, sequence: int, type_name: str, now: float) -> _Notice:
        subject = self._stream.subject(
            self._bus.node, "calls", self._scope, block_token(sequence), secrets.token_hex(8)
        )
        block = sequence // BLOCK
        stored = self._stream.write(subject, PublishingNotice(type=type_name, after=self._position).SerializeToString())
        if self._consumer:
            leftovers = Leftovers(subject, pieces={subject})
            sweeper = self._bus.shared(RecordSweeper)
            sweeper.remove_once_settled(leftovers, self._consumer, (block + 1) * BLOCK, is_acknowledged=False)
        return _Notice(block, now + NOTICE_S, stored)

    # -- searching -----------------------------------------------------------------------------------------------------

    async def find(self, sequence: int, address: str, since_s: float) -> StoredMessage | None:
        """Return the event that an earlier attempt has published without a record.

        Args:
            since_s: The loop time by which that attempt had ended. A later search serves all events of its block.
        """
        async with self._searching:
            search = self._searches.setdefault(sequence // BLOCK, _Search())
            if len(self._searches) > KEPT_SEARCHES:
                del self._searches[next(iter(self._searches))]
            if search.began_s <= since_s:
                began_s = self._bus.loop.time()
                await self._search(search, sequence)
                search.began_s = began_s
        if (position := search.found.get(f"{sequence} {address}")) is None:
            return None
        return await self._bus.transport.after(self._stream.streams.log, ">", position - 1)

    async def _search(self, search: _Search, sequence: int) -> None:
        pattern = self._stream.subject("*", "calls", self._scope, block_token(sequence), "*")
        notices: list[tuple[int, str, float]] = []
        for message in await self._stream.all_of(pattern):
            with suppress(DecodeError, UnicodeDecodeError):  # Any member can write a notice.
                if (notice := PublishingNotice.FromString(message.body)).type:
                    notices.append((notice.after, notice.type, message.time_s + SEARCH_S))
        for after, type_name, until_s in sorted(notices):
            with suppress(SubjectError):
                after = max(after, search.reached.get(type_name, 0))  # noqa: PLW2901
                search.reached[type_name] = await self._read_log(search, sequence // BLOCK, type_name, after, until_s)

    async def _read_log(self, search: _Search, block: int, type_name: str, after: int, until_s: float) -> int:
        """Add the covered events of a block to a search, and return the position up to which the log was read."""
        transport = self._bus.transport
        log = self._stream.streams.log
        patterns = self._bus.subjects.durables(type_name)
        newest = [await transport.last(log, pattern) for pattern in patterns]
        end = max((message.sequence for message in newest if message is not None), default=0)
        if end <= after:
            return after
        progress = asyncio.Event()
        reached = after
        has_ended = False

        def receive(message: StoredMessage) -> None:
            nonlocal reached, has_ended
            if not has_ended and message.time_s <= until_s:
                reached = message.sequence
                cause, _, rest = (message.headers or {}).get(WORK_HEADER, "").partition(" ")
                if cause.isascii() and cause.isdecimal() and len(cause) < 20 and int(cause) // BLOCK == block:
                    search.found.setdefault(f"{cause} {rest.partition(' ')[0]}", message.sequence)
            has_ended |= message.time_s > until_s or message.sequence >= end
            progress.set()

        following = await transport.follow(log, patterns, receive, after=after)
        try:
            while not has_ended:
                progress.clear()
                await asyncio.wait_for(progress.wait(), STORAGE_S)
        except TimeoutError:
            raise StorageFailed(f"{log} has not delivered the events of an earlier attempt. Try again.") from None
        finally:
            following.stop()
        return reached

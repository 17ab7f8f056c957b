"""Stores the attempts at durable events in the stream ``agentbus_{realm}_seen``, for all nodes of a durable name.

A consumer has `PAGES` pages, and an event's sequence number selects its page. A node writes a page under its own name,
with compare-and-set across all nodes, so the newest version includes what every node has written. A full page forgets
the event that was tried least recently. That event may then be tried more often than its limit, but never less often.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from hashlib import blake2b
from itertools import count

from ..._support._storage_defaults import REPLICAS
from ...errors import AgentBusError, Conflict, StorageFailed, StorageFull
from ...transports._interface import Job, makes_streams
from ...transports._unguessable_ids import unguessable_id
from .._bus import Bus
from ._durable_streams import seen_spec
from ._record_growth import grow_if_half_full
from ._retry_policy import Attempts, Event, decode_page, encode_page

PAGES = 64
ENTRIES = 128
"""The maximum number of events on a page."""
ATTEMPT_S = 5.0
"""The timeout of a read or write. It is short, because the event is delivered again after a failure."""
TRIES = 64
"""How often a write is tried while other nodes write first."""
LONG_AGO = 50
"""After this many deliveries, an event without an entry is assumed to have been pushed off its page."""
_CANCELLED = b"cancelled"
"""A cancellation is a second entry with another digest, so that earlier releases can read the page, and keep it."""


class _Page:
    """This node's copy of one page.

    Attributes:
        revision: The page's sequence number in the stream; None if it has not been read yet.
        entries: The events that are not settled.
        settled: The events that this node has settled, but that the stored page still lists.
    """

    __slots__ = ("entries", "lock", "revision", "settled")

    def __init__(self) -> None:
        self.revision: int | None = None
        self.entries: dict[Event, Attempts] = {}
        self.settled: set[Event] = set()
        self.lock = asyncio.Lock()

    def stands(self, entries: dict[Event, Attempts], revision: int) -> None:
        """Update the copy from the page that the stream holds now."""
        self.revision = revision
        self.settled &= entries.keys()
        self.entries = {event: known for event, known in entries.items() if event not in self.settled}


class AttemptStore:
    """Reads and writes the attempts at the events of one consumer.

    Args:
        bus: The node's bus.
        stream: The stream's name.
        consumer: The consumer's name.
        ensure: Creates the stream if it does not exist.
    """

    def __init__(self, bus: Bus, stream: str, consumer: str, ensure: Callable[[], Awaitable[None]]) -> None:
        self._bus = bus
        self._stream = stream
        self._consumer = consumer
        self._ensure = ensure
        self._pages: dict[int, _Page] = {}
        self._writes = bus.shared(_write_numbers)

    async def of(self, job: Job, limit: int) -> Attempts:
        """Return the attempts before this delivery. Raises `StorageFailed`, `NotConnected`.

        Args:
            job: The delivery.
            limit: The maximum number of charged attempts.
        """
        if job.attempt == 1:
            return Attempts()
        known = await self.stored(job)
        if known is None and job.attempt >= LONG_AGO:
            # Its entry was pushed off the page. One more attempt is allowed, so that the event comes to an end.
            return Attempts(begun=limit - 1, charged=limit - 1)
        return known or Attempts()

    async def stored(self, job: Job) -> Attempts | None:
        """Return the event's entry, even in a first delivery. Raises as `of` does."""
        page = self._page(job)
        async with page.lock:
            await self._read(job, page)
        return page.entries.get(_event(job))

    async def save(self, job: Job, attempts: Attempts) -> None:
        """Store the attempts so far. Raises `StorageFailed`, `NotConnected`."""
        await self._save(job, _event(job), attempts)

    async def note_cancelled(self, job: Job) -> None:
        """Store that healing cancels a handler of the event. Raises as `save` does."""
        await self._save(job, _event(job, _CANCELLED), Attempts())

    async def was_cancelled(self, job: Job) -> bool:
        """Return whether any node has called `note_cancelled` for the event. Raises as `of` does."""
        page = self._page(job)
        async with page.lock:
            await self._read(job, page)
        return _event(job, _CANCELLED) in page.entries

    async def _save(self, job: Job, event: Event, attempts: Attempts) -> None:
        page = self._page(job)
        async with page.lock:
            if page.revision is None:
                await self._read(job, page)
            page.settled.discard(event)
            for _ in range(TRIES):
                entries = {other: known for other, known in page.entries.items() if other != event}
                entries[event] = attempts
                for oldest in list(entries)[:-ENTRIES]:
                    del entries[oldest]
                try:
                    revision = await self._write(job, encode_page(entries), page.revision or 0)
                except Conflict:
                    await self._read(job, page)
                except StorageFull:
                    await self._make_room()
                    raise
                else:
                    page.stands(entries, revision)
                    return
        raise StorageFailed(f"{self._consumer}: the attempt was not recorded, because other nodes kept writing first")

    async def _make_room(self) -> None:
        """Enlarge the stream for the next delivery. With identities, the enroller does this."""
        if makes_streams(self._bus.transport):
            with suppress(AgentBusError):  # The caller reports the full stream.
                spec = seen_spec(self._bus.subjects.realm, REPLICAS)
                await grow_if_half_full(self._bus.transport, spec)

    def forget(self, job: Job) -> None:
        """Mark the event as settled, so that the next write of its page omits it."""
        page = self._pages.get(job.sequence % PAGES)
        if page is not None and page.entries and page.entries.pop(event := _event(job), None) is not None:
            page.settled.add(event)

    def _page(self, job: Job) -> _Page:
        return self._pages.setdefault(job.sequence % PAGES, _Page())

    def _subject(self, job: Job, node: str) -> str:
        return f"{self._bus.subjects.realm}.seen.{node}.attempts.{self._consumer}.{job.sequence % PAGES}"

    async def _read(self, job: Job, page: _Page) -> None:
        await self._ensure()
        newest = await self._bus.transport.last(self._stream, self._subject(job, "*"), timeout_s=ATTEMPT_S)
        page.stands(*((decode_page(newest.body), newest.sequence) if newest is not None else ({}, 0)))

    async def _write(self, job: Job, body: bytes, revision: int) -> int:
        stored = await self._bus.transport.store(
            self._subject(job, self._bus.node),
            body,
            message_id=unguessable_id(
                f"attempts:{self._bus.node}:{self._bus.epoch:x}:{self._consumer}:{next(self._writes)}"
            ),
            expected=revision,
            among=self._subject(job, "*"),
            timeout_s=ATTEMPT_S,
        )
        return stored.sequence


def _write_numbers(_: Bus) -> Iterator[int]:
    """Number the writes of all stores of a node, because the broker ignores a write that repeats an id."""
    return count(1)


def _event(job: Job, variant: bytes = b"") -> Event:
    return job.sequence, blake2b(job.body, digest_size=8, person=variant).digest()

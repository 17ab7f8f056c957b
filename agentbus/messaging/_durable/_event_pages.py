"""Stores a value for each unsettled event of a consumer, in the stream ``agentbus_{realm}_seen``.

A consumer has `PAGES` pages, and an event's sequence number selects its page. A node writes a page under its own name,
with compare-and-set across all nodes, so the newest version includes what every node has written. A full page evicts
the event that was written least recently.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from itertools import count
from math import inf

from ..._support._storage_defaults import REPLICAS
from ...errors import AgentBusError, Conflict, StorageFailed, StorageFull
from ...transports._interface import Job, makes_streams
from ...transports._unguessable_ids import unguessable_id
from .._bus import Bus
from ._durable_streams import seen_spec
from ._record_growth import grow_if_half_full
from ._retry_policy import Event

PAGES = 64
ENTRIES = 128
"""The maximum number of events on a page."""
ATTEMPT_S = 5.0
"""The timeout of a read or write. It is short, because the event is delivered again after a failure."""
TRIES = 64
"""The maximum number of attempts at a write that conflicts with the writes of other nodes."""


@dataclass(frozen=True)
class PageFormat[V]:
    """One kind of page. `name` is a token of its subjects. Only a page with one event may exceed `max_bytes`."""

    name: str
    encode: Callable[[dict[Event, V]], bytes]
    decode: Callable[[bytes], dict[Event, V]]
    max_bytes: float = inf


class _Page[V]:
    """This node's copy of one page.

    Attributes:
        revision: The page's sequence number in the stream; None if it has not been read yet.
        entries: The events that are not settled.
        settled: The events that this node has settled, but that the stored page still lists.
    """

    __slots__ = ("entries", "lock", "number", "revision", "settled")

    def __init__(self, number: int) -> None:
        self.number = number
        self.revision: int | None = None
        self.entries: dict[Event, V] = {}
        self.settled: set[Event] = set()
        self.lock = asyncio.Lock()

    def stands(self, entries: dict[Event, V], revision: int) -> None:
        """Update the copy from the page that the stream holds now."""
        self.revision = revision
        self.settled &= entries.keys()
        self.entries = {event: known for event, known in entries.items() if event not in self.settled}


class EventPages[V]:
    """Reads and writes the pages of one consumer. Both can raise `StorageFailed` and `NotConnected`.

    Args:
        stream: The stream's name.
        consumer: The consumer's name.
        ensure: Creates the stream if it does not exist.
    """

    def __init__(
        self, bus: Bus, stream: str, consumer: str, ensure: Callable[[], Awaitable[None]], page_format: PageFormat[V]
    ) -> None:
        self._bus = bus
        self._stream = stream
        self._consumer = consumer
        self._ensure = ensure
        self._format = page_format
        self._pages: dict[int, _Page[V]] = {}
        self._writes = bus.shared(_write_numbers)

    async def read(self, event: Event) -> V | None:
        """Return the stored value of an event."""
        page = self._page(event)
        async with page.lock:
            await self._read(page)
        return page.entries.get(event)

    async def update(self, event: Event, change: Callable[[V | None], V | None]) -> None:
        """Replace the value of an event with the result of `change`, unless that result is None."""
        page = self._page(event)
        async with page.lock:
            if page.revision is None:
                await self._read(page)
            page.settled.discard(event)
            for _ in range(TRIES):
                if (value := change(page.entries.get(event))) is None:
                    return
                entries = {other: known for other, known in page.entries.items() if other != event}
                entries[event] = value
                try:
                    revision = await self._write(page, self._trim_and_encode(entries))
                except Conflict:
                    await self._read(page)
                except StorageFull:
                    await self._make_room()
                    raise
                else:
                    page.stands(entries, revision)
                    return
        raise StorageFailed(f"{self._consumer}: the attempt was not recorded, because other nodes kept writing first")

    def _trim_and_encode(self, entries: dict[Event, V]) -> bytes:
        for oldest in list(entries)[:-ENTRIES]:
            del entries[oldest]
        while len(body := self._format.encode(entries)) > self._format.max_bytes and len(entries) > 1:
            del entries[next(iter(entries))]
        return body

    async def _make_room(self) -> None:
        """Enlarge the stream for the next delivery. With identities, the enroller does this."""
        if makes_streams(self._bus.transport):
            with suppress(AgentBusError):  # The caller reports the full stream.
                spec = seen_spec(self._bus.subjects.realm, REPLICAS)
                await grow_if_half_full(self._bus.transport, spec)

    def forget(self, job: Job) -> None:
        """Mark the event as settled, so that the next write of its page omits it."""
        page = self._pages.get(job.sequence % PAGES)
        if page is not None and page.entries and page.entries.pop(event := event_of(job), None) is not None:
            page.settled.add(event)

    def _page(self, event: Event) -> _Page[V]:
        number = event[0] % PAGES
        return self._pages.setdefault(number, _Page(number))

    def _subject(self, page: _Page[V], node: str) -> str:
        return f"{self._bus.subjects.realm}.seen.{node}.{self._format.name}.{self._consumer}.{page.number}"

    async def _read(self, page: _Page[V]) -> None:
        await self._ensure()
        newest = await self._bus.transport.last(self._stream, self._subject(page, "*"), timeout_s=ATTEMPT_S)
        page.stands(*((self._format.decode(newest.body), newest.sequence) if newest is not None else ({}, 0)))

    async def _write(self, page: _Page[V], body: bytes) -> int:
        stored = await self._bus.transport.store(
            self._subject(page, self._bus.node),
            body,
            message_id=unguessable_id(
                f"{self._format.name}:{self._bus.node}:{self._bus.epoch:x}:{self._consumer}:{next(self._writes)}"
            ),
            expected=page.revision or 0,
            among=self._subject(page, "*"),
            timeout_s=ATTEMPT_S,
        )
        return stored.sequence


def _write_numbers(_: Bus) -> Iterator[int]:
    """Number the writes of all stores of a node, because the broker ignores a write that repeats an id."""
    return count(1)


def event_of(job: Job, variant: bytes = b"") -> Event:
    """Return the key of an event on its page. Each `variant` gives the event another key."""
    return job.sequence, blake2b(job.body, digest_size=8, person=variant).digest()

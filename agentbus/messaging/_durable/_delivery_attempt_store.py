"""Stores the attempts at durable events in the stream ``agentbus_{realm}_seen``, for all nodes of a durable name.

If a full page evicts an event, that event may be tried more often than its limit, but never less often.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from ...transports._interface import Job
from .._bus import Bus
from ._event_pages import EventPages, PageFormat, event_of
from ._retry_policy import Attempts, decode_page, encode_page

LONG_AGO = 50
"""After this many deliveries, an event without an entry is assumed to have been pushed off its page."""
_CANCELLED = b"cancelled"
"""A cancellation is a second entry with another digest."""


class AttemptStore:
    """Reads and writes the attempts at the events of one consumer.

    Args:
        bus: The node's bus.
        stream: The stream's name.
        consumer: The consumer's name.
        ensure: Creates the stream if it does not exist.
    """

    def __init__(self, bus: Bus, stream: str, consumer: str, ensure: Callable[[], Awaitable[None]]) -> None:
        self._pages = EventPages(bus, stream, consumer, ensure, PageFormat("attempts", encode_page, decode_page))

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
        return await self._pages.read(event_of(job))

    async def save(self, job: Job, attempts: Attempts) -> None:
        """Store the attempts so far. Raises `StorageFailed`, `NotConnected`."""
        await self._pages.update(event_of(job), lambda _: attempts)

    async def correct(self, job: Job, attempt: int, attempts: Attempts) -> None:
        """Replace the entry of the attempt with this number, unless a later attempt is stored. Raises as `save` does.

        Each write is a compare-and-set, so no earlier write that has timed out can take effect after this one.
        """
        await self._pages.update(event_of(job), lambda stored: None if stored and stored.begun > attempt else attempts)

    async def note_cancelled(self, job: Job) -> None:
        """Store that healing cancels a handler of the event. Raises as `save` does."""
        await self._pages.update(event_of(job, _CANCELLED), lambda _: Attempts())

    async def was_cancelled(self, job: Job) -> bool:
        """Return whether any node has called `note_cancelled` for the event. Raises as `of` does."""
        return await self._pages.read(event_of(job, _CANCELLED)) is not None

    def forget(self, job: Job) -> None:
        """Mark the event as settled, so that the next write of its page omits it."""
        self._pages.forget(job)

"""Lists the events that a worker has finished behind an unfinished event. See `_finished_pages`."""

from __future__ import annotations

import secrets
from collections import deque
from contextlib import suppress
from hashlib import blake2s

from ...errors import AgentBusError
from ...messaging._bus import Bus
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._durable._finished_pages import PAGE_EVENTS, FinishedPage, page_subject
from ...transports._interface import Inspecting
from ...transports._stream_specs import DetailedPosition, Position

STUCK_S = 60.0
"""A consumer's position usually passes a finished event within these seconds, and no page is needed."""
WRITE_S = 3600.0
"""The longest wait for a page to fill. A crash loses the events that are not in a page yet."""
TIMEOUT_S = 2.0


class FinishedEvents:
    """Writes the pages of one worker.

    Args:
        finished: The sequence numbers of the events that the worker has acknowledged. They are taken from there.

    Attributes:
        is_behind: Whether the last `update` has found finished events behind an unfinished one.
    """

    def __init__(self, bus: Bus, streams: DurableStreams, consumer: str, finished: deque[int]) -> None:
        self._bus = bus
        self._streams = streams
        self._consumer = consumer
        self._finished = finished
        self._unlisted: list[int] = []
        self._created: str | None = None  # the consumer that has delivered them
        self._since_s = 0.0  # the loop time since which the first of them has been unlisted
        self.is_behind = False

    @property
    def has_any(self) -> bool:
        return bool(self._finished or self._unlisted)

    async def update(self, position: Position, *, is_urgent: bool) -> None:
        """Forget the events that the consumer's position has passed, and list the others if it is time."""
        first = self._unlisted[:1]
        events = deque([*self._unlisted, *self._finished], self._finished.maxlen)
        self._finished.clear()
        self._unlisted = []
        if isinstance(position, DetailedPosition):
            if position.unsettled and self._created in (None, position.created):
                self._unlisted = [each for each in events if each > position.settled_up_to]
            self._created = position.created
        self.is_behind = bool(self._unlisted)
        if self._unlisted[:1] != first:
            self._since_s = self._bus.loop.time()
        waited_s = self._bus.loop.time() - self._since_s
        if is_urgent or waited_s >= (STUCK_S if len(self._unlisted) >= PAGE_EVENTS else WRITE_S):
            with suppress(AgentBusError):  # The next update tries again.
                await self._write()

    async def close(self) -> None:
        """List the remaining events of a worker that has stopped."""
        transport = self._bus.transport
        if self.has_any and isinstance(transport, Inspecting):
            with suppress(AgentBusError):
                position = await transport.consumer_position(self._streams.log, self._consumer, timeout_s=TIMEOUT_S)
                await self.update(position, is_urgent=True)

    async def _write(self) -> None:
        bus = self._bus
        while self._unlisted:
            await self._streams.ensure_seen()
            page = FinishedPage.of(self._created or "", self._unlisted[:PAGE_EVENTS]).encode()
            name = blake2s(page, digest_size=8).hexdigest()  # A random name would differ in a simulation's replay.
            subject = page_subject(bus.subjects.realm, bus.node, self._consumer, name)
            await bus.transport.store(subject, page, message_id=secrets.token_hex(8), timeout_s=TIMEOUT_S)
            del self._unlisted[:PAGE_EVENTS]

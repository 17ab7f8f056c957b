"""Limits the durable events that a node has in flight, so that a burst is stored at the broker's own speed.

If a node sent a whole burst at once, most events would wait behind the others until their timeouts, and their retries
would add to the load. The excess therefore waits here, in order, before it is numbered and signed.

Waiting behind events that are being stored is no failure. A default timeout therefore counts only from the moment at
which the node has last stored an event. It also restarts after the event loop was blocked, because merely starting the
tasks of a burst can take that long on a slow machine. An explicit timeout includes the whole wait in this queue.

Until the realm's streams are known to exist, only the event that creates them enters. The others keep their order here.
"""

from __future__ import annotations

import asyncio
from collections import deque
from math import inf

from ...errors import StorageFailed
from ...transports._domains import uplink_hint
from ...transports._extensions import extensions_of
from .._bus import Bus
from .._requests._deadline_queue import Bucket

MAX_EVENTS = 1024
MAX_OVERTAKING = 3072
"""The most events that may pass an unacknowledged event. An entity's replay protection refuses it after 4,096."""
MIN_BYTES = 1 << 20
UPLOAD_WINDOWS = 4
"""The limit in bytes is this multiple of the connection's upload window, which grows with the speed of the line."""
TICK_S = 1.0
"""Seconds between two checks of the event loop while events wait. A check that is this late means a blocked loop."""


class PublishQueue:
    """The durable events of one node that are in flight or waiting. Get it with `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._now = bus.loop.time
        self.has_streams = False
        self._sizes: dict[int, int] = {}  # the events in flight, by their consecutive tickets
        self._oldest_ticket = self._next_ticket = 0
        self._bytes = 0
        self._waiting: deque[_Waiter] = deque()
        self._blocked = 0  # the calls of `wait` that have not returned, which a new event must not overtake
        self._tick_s = inf  # when the next check is due
        self.stored_s = -inf  # when an event was last stored while others were waiting
        self._unblocked_s = -inf

    @property
    def unblocked_s(self) -> float:
        """When the event loop last continued after it had been blocked while events were waiting."""
        return self._now() if self._now() - self._tick_s >= TICK_S else self._unblocked_s

    def admits(self) -> bool:
        """Return whether a new event may `enter` now. Otherwise, it must `wait`."""
        return not self._blocked and self._has_room()

    def enter(self, size: int) -> int:
        """Count an event as in flight, and return its ticket for `leave`."""
        ticket = self._next_ticket
        self._next_ticket += 1
        self._sizes[ticket] = size
        self._bytes += size
        return ticket

    def leave(self, ticket: int, *, is_stored: bool) -> None:
        """Pass an event's room on to the next events."""
        self._bytes -= self._sizes.pop(ticket)
        if self._blocked:
            if is_stored:
                self.stored_s = self._now()
            self._admit_waiting()

    def streams_found(self) -> None:
        """Record that the streams exist, and admit the events that have waited for them."""
        self.has_streams = True
        self._admit_waiting()

    def streams_error(self, timeout_s: float) -> StorageFailed:
        """Return the error for an event whose timeout has ended before `streams_found`."""
        hint = uplink_hint(self._bus.transport) or "Check that jetstream is enabled and that most servers are up"
        return StorageFailed(
            f"a durable event was not sent, because the realm's streams did not answer within {timeout_s:g} s. {hint}."
        )

    async def wait(self, size: int, timeout_s: float, *, is_default: bool) -> tuple[int, float]:
        """Wait for an event's turn, `enter`, and return its ticket and the seconds left. Raises `StorageFailed`."""
        waiter = _Waiter(self, self._bus, size, timeout_s, is_default=is_default)
        self._waiting.append(waiter)
        self._blocked += 1
        if self._tick_s == inf:
            self._tick_later()
        is_late = True
        try:
            self._admit_waiting()
            if waiter.ticket is not None:  # The events admitted just before it continue in the next loop iteration.
                await asyncio.sleep(0)
            await waiter.woken
            is_late = (left_s := waiter.deadline_s - self._now()) <= 0 or waiter.ticket is None
        finally:
            waiter.bucket.pop(waiter, None)
            self._blocked -= 1
            if is_late and waiter.ticket is not None:
                self.leave(waiter.ticket, is_stored=False)
            if not self._blocked:
                self._waiting.clear()  # Only waiters that have given up are left.
        if is_late and not self.has_streams:
            raise self.streams_error(timeout_s)
        if is_late or waiter.ticket is None:
            raise StorageFailed(
                f"a durable event was not sent within {timeout_s:g} s, because the broker has not yet stored this "
                "node's earlier events. Check the broker and the connection, or raise timeout_s."
            )
        return waiter.ticket, left_s

    def _tick_later(self) -> None:
        self._tick_s = self._now() + TICK_S
        self._bus.deadlines.add(self, self._tick_s)

    def expire(self) -> None:
        """Check whether the event loop was blocked."""
        self._unblocked_s = self.unblocked_s
        self._tick_s = inf
        if self._blocked:
            self._tick_later()

    def _has_room(self) -> bool:
        if self._next_ticket - self._oldest_ticket > MAX_OVERTAKING:
            self._oldest_ticket = next(iter(self._sizes), self._next_ticket)
            if self._next_ticket - self._oldest_ticket > MAX_OVERTAKING:
                return False
        return len(self._sizes) < (MAX_EVENTS if self.has_streams else 1) and (
            self._bytes < MIN_BYTES
            or self._bytes < UPLOAD_WINDOWS * (extensions_of(self._bus.transport).upload_window_bytes or 0)
        )

    def _admit_waiting(self) -> None:
        while self._waiting and self._has_room():
            waiter = self._waiting.popleft()
            if not waiter.woken.done():
                waiter.ticket = self.enter(waiter.size)
                waiter.woken.set_result(None)


class _Waiter:
    """An event that waits until it has entered, or until its deadline."""

    __slots__ = ("_bus", "_is_default", "_queue", "_since_s", "_timeout_s", "bucket", "size", "ticket", "woken")

    def __init__(self, queue: PublishQueue, bus: Bus, size: int, timeout_s: float, *, is_default: bool) -> None:
        self._queue = queue
        self._bus = bus
        self._since_s = bus.loop.time()
        self._timeout_s = timeout_s
        self._is_default = is_default
        self.size = size
        self.ticket: int | None = None
        self.woken: asyncio.Future[None] = bus.loop.create_future()
        self.bucket: Bucket = bus.deadlines.add(self, self.deadline_s) if timeout_s < inf else {}

    @property
    def deadline_s(self) -> float:
        restarts = (self._queue.stored_s, self._queue.unblocked_s) if self._is_default else ()
        return max((self._since_s, *restarts)) + self._timeout_s

    def expire(self) -> None:
        if self.woken.done():
            return
        if self.deadline_s > self._bus.loop.time():
            self.bucket = self._bus.deadlines.add(self, self.deadline_s)
        else:
            self.woken.set_result(None)

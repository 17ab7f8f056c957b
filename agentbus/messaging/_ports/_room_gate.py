"""Holds back a node's durable events while their stream has no room for them.

The broker refuses events only when a stream is completely full. By then, no handler could publish, and so no reader
could finish its events. Each node therefore stops earlier, at the `ceiling` for the event's number of hops.
Hops count only for the events of stored work, and of the requests for which it waits. All other work is new, and stops
first, because finishing it frees no room.

A publisher can fill a stream in less than a second, so no timer would be early enough. A node instead uses at most a
part of the room that it has last seen, and then reads the stream's state again. An event without room waits for as
long as room is being made, and then fails.

No reserve suffices for a reader that must publish more than it frees, such as an entity whose own events queue behind
its backlog. If the reader that holds most of the stream is itself blocked, the stream therefore grows. Only events with
hops may use that room, so the other publishers still stop at the size that the stream was given.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from contextvars import Context, ContextVar
from math import inf
from typing import NamedTuple, Protocol, cast

from ..._concurrency._tasks import cancel, spawn
from ...errors import AgentBusError, StorageFull
from ...transports._interface import Inspecting, StreamState
from .._bus import Bus

WARN_AT = 1 / 2
"""A reader is reported when its unfinished events use this share of a stream."""
RESERVE = 1 / 8
"""The share that only the events of handlers may use."""
OVERHEAD_BYTES = 256
"""An estimate of the bytes that a stored event needs in addition to its payload."""
PART, MAX_CREDIT = 1 / 4, 1 / 32
"""Between two checks, a node uses at most this part of the free room, and this share of the limit."""
PATIENCE_S = 5.0
"""An event without room fails once the stream has not shrunk for this long."""
MAX_BATCH = 1 / 64
"""The share of the limit that an atomic batch of events should not exceed, so that it fits into the reserve."""
POLL_S = 0.1
LARGE_S = 300.0
"""A few large events can fill the content stream. A node expects more of them for this long."""
IN_FLIGHT_S = 1.0
"""An admitted event that the stream still lacks after this long was a duplicate, or has failed."""
READER: ContextVar[str] = ContextVar("agentbus_reader", default="")
"""The name of the reader that cannot finish its events until the current task has published."""


def ceiling(hops: int) -> float:
    """Return the share of a stream that an event may fill.

    A handler's event has one hop more than its cause, and so it always has more room. However full the stream is, the
    handlers at the end of each chain can therefore finish, and make room for the earlier ones.
    """
    return 1 - RESERVE / (hops + 1)


class RoomMaker(Protocol):
    """Enlarges and trims the streams, or leaves that to an enroller. `is_trimming` is true during a pass."""

    is_trimming: bool

    def note_usage(self, stream: str, state: StreamState, wanted: float) -> None:
        """Make room soon if that is needed. `wanted` is the share of the limit for which an event waits, or 0."""
        ...

    async def lend_room(self, stream: str, state: StreamState, blocked: Collection[str]) -> bool:
        """Enlarge a stream if it cannot drain while the readers in `blocked` wait. Return whether it has grown."""
        ...

    async def full_error(self, stream: str, state: StreamState) -> StorageFull: ...


class _RoomWaiter(NamedTuple):
    size: int
    events: int
    reader: str
    admitted: asyncio.Future[bool]

    @property
    def is_admitted(self) -> bool:
        return self.admitted.done() and not self.admitted.cancelled() and self.admitted.result()


class RoomGate:
    """The gate of the stream that captures a node's events: ``bus.shared(RoomGate)``. It is open until `begin`.

    All sizes without a unit are shares of the stream's limit, without the room that was lent.

    Attributes:
        state: The stream's state at the last check, or None.
        is_used: Whether an event has asked for room.
    """

    _stream: Callable[[], str]
    _maker: RoomMaker

    def __init__(self, bus: Bus) -> None:
        self._transport = bus.transport
        self._loop = bus.loop
        self.state: StreamState | None = None
        self.is_used = False
        self._is_on = False
        self._per_byte = 0.0
        self._per_event = 0.0
        self._lent = 1.0
        self._used = 0.0  # at the last check, with this node's events that were in flight
        self._credit = inf  # what events without hops may add until the next check
        self._spent = 0.0  # the size and the number of the events that were admitted since the last check
        self._admitted = 0
        self._mean_cost = 0.0
        self._expected = 0  # the sequence number that the stream reaches with the events from before that check
        self._moved_s = -inf  # the loop time at which a check last found new events
        self._blocked_s: dict[int, float] = {}  # since when the events with each number of hops have lacked room
        self._queues: dict[int, deque[_RoomWaiter]] = {}  # by hops. No later event may overtake these.
        self._resuming = 0  # admitted calls of `wait` that have not returned yet. No event may overtake these either.
        self._task: asyncio.Task[None] | None = None  # It runs while events wait.

    def begin(self, stream: Callable[[], str], maker: RoomMaker) -> None:
        """Start counting, if the transport reports the size of a stream. `stream` returns the stream's name."""
        if isinstance(self._transport, Inspecting):
            self._stream, self._maker = stream, maker
            self._is_on = True
            self._used, self._credit = inf, -inf

    def end(self) -> None:
        """Cancel a running check, and admit all events."""
        self._is_on = False
        cancel(self._task)
        self._open()
        for hops in list(self._queues):
            self._admit_waiting(hops)

    def _open(self) -> None:
        self._per_byte = self._per_event = self._used = self._spent = 0.0
        self._credit = inf

    # -- publishing ----------------------------------------------------------------------------------------------------

    def admits(self, size: int, hops: int = 0, count: int = 1) -> bool:
        """Count events with `size` bytes in all, or return False if they must `wait`."""
        return not self._resuming and hops not in self._queues and self._take(size, hops, count)

    @property
    def is_blocking(self) -> bool:
        """Whether events are waiting because the stream has no room."""
        return any(hops in self._blocked_s for hops in self._queues)

    async def batch_room(self) -> tuple[float, float]:
        """Return the bytes and the number of messages for an atomic batch. Either may be infinite."""
        if self._is_on and self.state is None:
            with suppress(AgentBusError):  # The broker's own limit still applies.
                state = await cast("Inspecting", self._transport).stream_state(self._stream())
                self.is_used = True
                self.refresh(state)
        size, count = (MAX_BATCH / cost if cost else inf for cost in (self._per_byte, self._per_event))
        return size, count

    def _ceiling(self, hops: int) -> float:
        return ceiling(hops) * (self._lent if hops else 1.0)

    def _cost(self, size: int, count: int) -> float:
        return max((size + count * OVERHEAD_BYTES) * self._per_byte, count * self._per_event)

    def _take(self, size: int, hops: int, count: int) -> bool:
        cost = self._cost(size, count)
        if self._spent + cost > self._credit:
            credit = min(MAX_CREDIT, PART * (self._ceiling(hops) - self._used))
            if self._spent + cost > credit and (self._spent or not self._fits(cost, hops)):
                return False
        self._spent += cost
        self._admitted += count
        return True

    def _fits(self, cost: float, hops: int) -> bool:
        return not self._used or self._used + cost <= self._ceiling(hops)

    async def wait(self, size: int, hops: int, timeout_s: float, count: int = 1) -> float:
        """Wait until events are admitted, for at most half of their timeout. Return the seconds that remain.

        Raises:
            StorageFull: The stream has no room for the events.
        """
        if not self._is_on:
            return timeout_s
        if self._resuming and hops not in self._queues and self._take(size, hops, count):
            await self._follow_resuming()
            return timeout_s
        began_s, self.is_used = self._loop.time(), True
        waiter = _RoomWaiter(size, count, READER.get(), self._loop.create_future())
        self._queues.setdefault(hops, deque()).append(waiter)
        if self._task is None or self._task.done():
            self._task = spawn(self._serve(), "streams: wait for room", context=Context())
        try:
            async with asyncio.timeout(timeout_s / 2):
                has_room = await waiter.admitted
        except TimeoutError:  # Without a known lack of room, the broker's own limit decides.
            has_room = hops not in self._blocked_s
        finally:
            if waiter.is_admitted:
                self._resuming -= 1
        if not has_room:
            raise await self._full_error()
        return max(timeout_s / 2, timeout_s - (self._loop.time() - began_s))

    async def wait_as_new_work(self, timeout_s: float) -> None:
        """Wait until the stream has room for new work, whose events are counted later. Raises as `wait` does."""
        if not self.admits(0, count=0):
            await self.wait(0, 0, timeout_s, count=0)

    async def _follow_resuming(self) -> None:
        """Let the events that have just been admitted continue first. They do so within one loop iteration."""
        self._resuming += 1
        try:
            await asyncio.sleep(0)
        finally:
            self._resuming -= 1

    async def repeat[T](
        self, write: Callable[[float], Awaitable[T]], size: int, hops: int, timeout_s: float, count: int = 1
    ) -> T:
        """Repeat a write that the full stream has refused, once there is room. `write` receives its timeout.

        Raises as `wait` does.
        """
        deadline = self._loop.time() + timeout_s
        while True:
            left_s = await self.wait(size, hops, deadline - self._loop.time(), count)
            try:
                return await write(left_s)
            except StorageFull:
                if self.state is None or not self._is_on:
                    raise
                if self._loop.time() >= deadline - timeout_s / 2:
                    raise await self._full_error() from None
                self._maker.note_usage(self._stream(), self.state, self._cost(size, count))
                await asyncio.sleep(POLL_S)

    async def _full_error(self) -> StorageFull:
        assert self.state is not None
        return await self._maker.full_error(self._stream(), self.state)

    # -- checking ------------------------------------------------------------------------------------------------------

    async def _serve(self) -> None:
        pause_s = 0.0
        while self._queues:
            try:
                state = await cast("Inspecting", self._transport).stream_state(self._stream())
            except AgentBusError:  # The broker's own limit still applies, and `refresh` closes the gate again.
                self._open()
                state = None
            else:
                self._observe(state)
            wanted = {hops: self._admit_waiting(hops) for hops in sorted(self._queues, reverse=True)}
            if state is not None:
                self._maker.note_usage(self._stream(), state, max(wanted.values(), default=0.0))
            for hops, cost in wanted.items():
                if cost and self._loop.time() - self._blocked_s.setdefault(hops, self._loop.time()) >= PATIENCE_S:
                    await self._give_up(hops)
            pause_s = 0.0 if self._spent else min(POLL_S, 2 * pause_s or POLL_S / 16)
            if self._queues and pause_s:
                await asyncio.sleep(pause_s)

    def _admit_waiting(self, hops: int) -> float:
        """Admit waiting events. Return the cost of the next event if the stream has no room for it, or else 0."""
        queue = self._queues[hops]
        while queue:
            size, count, _, admitted = queue[0]
            if not admitted.done():
                if not self._take(size, hops, count):
                    return 0.0 if self._fits(cost := self._cost(size, count), hops) else cost
                admitted.set_result(True)
                self._resuming += 1
                self._blocked_s.pop(hops, None)
            queue.popleft()
        del self._queues[hops]
        return 0.0

    async def _give_up(self, hops: int) -> None:
        if self._maker.is_trimming:  # A slow pass may still make room.
            return
        assert self.state is not None
        blocked = {each.reader for each in self._queues.get(hops, ())}
        if hops and await self._maker.lend_room(self._stream(), self.state, blocked):
            self._blocked_s.clear()
            return
        for size, count, _, admitted in self._queues.get(hops, ()):
            if not admitted.done() and not self._fits(self._cost(size, count), hops):
                admitted.set_result(False)
        if hops in self._queues:
            self._admit_waiting(hops)

    def refresh(self, state: StreamState) -> None:
        """Adopt the result of a periodic check, unless the gate has a newer state."""
        if self._is_on and self.is_used and not self._queues and (self.state is None or state.last >= self.state.last):
            self._observe(state)

    def _observe(self, state: StreamState) -> None:
        before, self.state = self.state, state
        if before is None or state.last != before.last or self._expected <= before.last:
            self._moved_s = self._loop.time()
        if before is not None and state.fullest[1] < before.fullest[1]:
            self._blocked_s.clear()
        in_flight = max(0, self._expected + self._admitted - state.last)
        if before is None or state.last < before.last or self._loop.time() - self._moved_s > IN_FLIGHT_S:
            in_flight = 0
        if self._admitted:
            self._mean_cost = self._spent / self._admitted
        self._expected = state.last + in_flight
        self._per_byte = max(0.0, state.lent / state.limits.max_bytes)  # -1 means no limit.
        self._per_event = max(0.0, state.lent / state.limits.max_messages)
        self._lent = state.lent
        self._used = max(0.0, state.fullest[1]) + in_flight * self._mean_cost
        self._credit = min(MAX_CREDIT, PART * (ceiling(0) - self._used))
        self._spent = 0.0
        self._admitted = 0


class ContentGate(RoomGate):
    """The gate of the stream that captures the payloads of a node's large events: ``bus.shared(ContentGate)``."""

    _read_s = -inf

    def note_read(self) -> None:
        """Record that this node has read the payload of a large event."""
        self._read_s = self._loop.time()

    def is_room_scarce(self, log: StreamState) -> bool:
        """Return whether this node's readers should store their progress at once, so that events can be removed."""
        return log.fullest[1] >= WARN_AT or self._loop.time() - self._read_s < LARGE_S

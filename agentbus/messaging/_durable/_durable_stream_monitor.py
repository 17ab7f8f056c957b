"""Checks the realm's streams for durable events: it enlarges and trims them, and warns before they are full."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from contextvars import Context
from functools import partial
from math import inf
from typing import TYPE_CHECKING, cast

from ..._concurrency._tasks import cancel, restarting, spawn, wait_for_event
from ...errors import AgentBusError, StorageFull
from ...transports._interface import Inspecting, StreamState, makes_streams
from .._bus import Bus
from .._ports._room_gate import RoomGate
from .._sites._site_placement import Placement, in_domain
from ._durable_streams import DurableStreams
from ._reader_records import ReaderRecords
from ._retention import HOLDER_KEY, USUAL, Reader, full_error
from ._room_reports import DeadLetterWatch, RoomReports
from ._room_requests import request_room
from ._seen_horizon import SeenTrimmer
from ._stream_growth import FULL_BYTES, GROW_AT_BYTES, StreamGrowth, is_overrun, lend_more
from ._trimming._copies import layout_of

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

    from ._trimming._trimmer import Trimmer

LOOK_S, CROWDED_S = 10.0, 1.0
"""Seconds between two checks, usually and soon after a stream was above its mark."""


class StreamMonitor:
    """Checks the realm's streams on behalf of one node. Implements `RoomMaker`.

    Args:
        trusted: Whether this node changes the streams. In a realm with identities, only the enroller does.
    """

    def __init__(self, bus: Bus, streams: DurableStreams, log: FilteringBoundLogger, *, trusted: bool) -> None:
        self._bus = bus
        self._transport = bus.transport
        self._streams = streams
        self._realm = streams.subjects.realm
        self._trusted = trusted
        self._log = log
        self._growth = StreamGrowth(bus.transport, self._realm, streams.limits)
        self._gate = bus.shared(RoomGate)  # A node that publishes rarely must not rely on an old state.
        self._reports = RoomReports(bus, log)
        self._dead = DeadLetterWatch(bus.transport, streams, log)
        self._seen = SeenTrimmer(bus.transport, streams)
        self._trimmers: dict[Placement | None, Trimmer] = {}
        self._consumers: set[str] = set()
        self._wanted: dict[str, float] = {}  # the room for which events wait in each stream
        self._crowded_s = -inf  # when a stream was last above its mark
        self._grown_s = -inf
        self.is_trimming = False
        self._wake = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Check the streams now, and then every `LOOK_S` seconds."""
        if self._task is None and isinstance(self._transport, Inspecting):
            self._task = spawn(restarting(self._run), "streams: watch", context=Context())

    def end(self) -> None:
        """Stop the checks."""
        cancel(self._task)
        self._bus.shared(ReaderRecords).end()

    def read_by(self, consumer: str, durable: str, lost: Callable[[int], None]) -> None:
        """Register a consumer of this node. `lost` receives the number of its events that this node has dropped."""
        self._consumers.add(consumer)
        self._reports.on_loss[durable] = lost
        self._bus.shared(ReaderRecords).note_consumer(consumer)

    # -- RoomMaker -----------------------------------------------------------------------------------------------------

    def note_usage(self, stream: str, state: StreamState, wanted: float) -> None:
        if wanted:
            self._wanted[stream] = max(wanted, self._wanted.get(stream, 0.0))
        if self._trusted and (wanted or state.fullest[1] >= USUAL.start or _may_grow(state)):
            self._wake.set()

    async def lend_room(self, stream: str, state: StreamState, blocked: Collection[str]) -> bool:
        # Any other reader makes room when it catches up. Growing for it would remove the stream's limit.
        _, reader = await self._cause(stream)
        stuck = reader if reader is not None and reader.name in blocked else None
        reason = "no enroller has enlarged the stream. Check that an enroller is running, and read its log"
        try:
            if self._trusted and (stuck or is_overrun(state)):
                await lend_more(self._transport, stream, state, self._log)
                return True
            if stuck and await request_room(self._bus, stream, state):
                return True
        except AgentBusError as error:
            reason = str(error)
        if stuck:
            self._reports.cannot_drain(stream, state.fullest[0], stuck, reason)
        return False

    async def full_error(self, stream: str, state: StreamState) -> StorageFull:
        stream, reader = await self._cause(stream)
        return full_error(self._realm, stream, state.fullest[0], reader)

    async def _cause(self, stream: str) -> tuple[str, Reader | None]:
        """Return the reader that keeps a stream full, and the stream that it reads."""
        reader = await self._largest_reader(stream)
        place = self._streams.place
        if reader is None and place is not None and not place.at_hub:  # The enroller cannot reach this site.
            reader = Reader("uplink", place.hub)
        if reader is not None and reader.kind == "log":
            copy = self._streams.content if stream == self._streams.content_written else self._streams.log
            if (behind := await self._largest_reader(copy)) is not None:
                stream, reader = copy, behind
        return stream, reader

    async def _largest_reader(self, stream: str) -> Reader | None:
        if self._trusted:
            return self._trimmer(self._streams.place).largest.get(stream)
        with suppress(AgentBusError):
            if (layout := await layout_of(self._transport, stream)) is not None:
                return Reader.decode(layout.metadata.get(HOLDER_KEY, ""))
        return None

    # -- the periodic work ---------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        looked_s = -inf
        while True:
            self._wake.clear()
            if self._trusted and makes_streams(self._transport):
                await self._attempt(self._make_room)
            if self._bus.loop.time() - looked_s >= LOOK_S:
                looked_s = self._bus.loop.time()
                await self._look()
            pause_s = CROWDED_S if self._crowded_s > looked_s - LOOK_S else looked_s + LOOK_S - self._bus.loop.time()
            await wait_for_event(self._wake, max(pause_s, CROWDED_S))

    async def _attempt(self, work: Callable[[], Awaitable[object]]) -> None:
        try:
            await work()
        except AgentBusError as error:
            self._reports.failed(error)

    async def _look(self) -> None:
        for consumer in self._consumers:
            self._bus.shared(ReaderRecords).note_consumer(consumer)
        if self._trusted:
            await self._attempt(partial(self._seen.trim_if_due, cast("Inspecting", self._transport)))
        with suppress(AgentBusError):  # disconnected, or a permission is missing
            if self._trusted:
                await self._dead.check()
            elif self._gate.is_used:
                self._gate.refresh(await cast("Inspecting", self._transport).stream_state(self._streams.written))

    def _trimmer(self, place: Placement | None) -> Trimmer:
        from ._trimming._trimmer import Trimmer

        if place not in self._trimmers:
            is_own = place == self._streams.place
            transport = self._transport if place is None else in_domain(self._transport, place.domain)
            drop = self._reports.dropped if self._streams.limits.drop_unfinished and is_own else None
            self._trimmers[place] = Trimmer(transport, self._realm, place, outboxes=is_own, drop=drop)
        return self._trimmers[place]

    async def _make_room(self) -> None:
        place = self._streams.place
        trimmer = self._trimmer(place)
        wanted, self._wanted = self._wanted, {}
        states = await trimmer.read_states()
        if self._bus.loop.time() - self._grown_s >= LOOK_S or any(map(_may_grow, states.values())):
            self._grown_s = self._bus.loop.time()
            with suppress(AgentBusError):  # The next check tries again.
                if await self._growth.check(place):
                    states, wanted = await trimmer.read_states(), {}
        if (written := states.get(self._streams.written)) is not None:
            self._gate.refresh(written)
        if any(state.fullest[1] >= USUAL.start for state in states.values()):
            self._crowded_s = self._bus.loop.time()
        if not trimmer.is_due(states, wanted):
            self._wanted = wanted | self._wanted
            return
        self.is_trimming = True
        try:
            await trimmer.trim(states, wanted)
        finally:
            self.is_trimming = False
        self._reports.warn(trimmer.holders)
        # A place without a running node stops copying when its log is full, even if nobody reads that log.
        for reader in {each for each in trimmer.largest.values() if each.kind == "uplink"} if place else ():
            assert place is not None
            await self._attempt(partial(_trim_if_due, self._trimmer(Placement(reader.name, place.hub))))


async def _trim_if_due(trimmer: Trimmer) -> None:
    if trimmer.is_due(states := await trimmer.read_states(), {}):
        await trimmer.trim(states, {})


def _may_grow(state: StreamState) -> bool:
    return state.size >= GROW_AT_BYTES and 0 < state.limits.max_bytes < FULL_BYTES

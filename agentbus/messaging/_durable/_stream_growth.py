"""Enlarges the log, the outboxes and the content streams, unless a user has chosen their size.

The broker reserves a stream's whole limit, so these streams start small, and grow in one step when they are really
used. A stream takes at most half of the storage that was unreserved before it grew. That amount does not depend on
earlier steps, so any number of nodes can repeat the step, and a stream grows further when storage is added.

Some streams grow before they are used. A site may be cut off from its enroller when it needs the room. When its uplink
returns, the hub's log receives the whole backlog within seconds.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING

from ..._support._storage_defaults import is_default
from ..._support._subjects import Subjects
from ...errors import Unauthorized
from ...observability._loggers import get_logger
from ...transports._extensions import extensions_of
from ...transports._interface import Transport
from ...transports._stream_size import StreamSize, StreamSizing
from ...transports._stream_specs import StreamLimits, StreamState, WriteRefused
from .._ports._room_gate import ceiling
from .._sites._site_placement import Placement, outbox_name
from .._sites._site_streams import content_outbox_name
from ._durable_streams import content_spec, log_spec

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

GROW_AT_BYTES = 32 << 20
FULL_BYTES = 2 << 30
STEP_BYTES = 16 << 20
"""The precision with which the available storage is determined."""
LEND_FACTOR = 5 / 4
"""The step by which a stream grows while it blocks the handlers that would empty it."""
RETRY_S = 60.0
"""Seconds between two attempts to enlarge a stream that lacks storage."""


@dataclass(frozen=True, slots=True)
class _Stream:
    """A stream that can grow.

    Attributes:
        initial: Its default limit before it has grown.
        grow_at: The size at which the stream grows as far as the storage allows.
        early: Whether it grows before that, provided that there is room for the full size.
    """

    name: str
    initial: int
    grow_at: int
    early: bool


def _streams_of(realm: str, place: Placement | None) -> list[_Stream]:
    """Return the streams of a site or hub. The stream that captures its events comes first."""
    log, content = log_spec(realm, StreamLimits()), content_spec(realm, StreamLimits())
    at_site = place is not None and not place.at_hub
    streams = [
        _Stream(log.name, log.limits.max_bytes, GROW_AT_BYTES, early=place is not None),
        _Stream(content.name, content.limits.max_bytes, GROW_AT_BYTES, early=at_site),
    ]
    if place is None:
        return streams
    outbox = _Stream(outbox_name(realm), log.limits.max_bytes, 0 if at_site else GROW_AT_BYTES, early=False)
    content_outbox = _Stream(content_outbox_name(realm), content.limits.max_bytes, GROW_AT_BYTES, early=at_site)
    return [outbox, *streams, content_outbox]


class StreamGrowth:
    """Enlarges the streams of one realm. If `limits` has an explicit size, it records that choice instead."""

    def __init__(self, transport: Transport, realm: str, limits: StreamLimits) -> None:
        self._transport = transport
        self._realm = realm
        self._chosen = not is_default(limits.max_bytes)
        self._log = get_logger("agentbus", realm=realm)
        self._retry_s: dict[tuple[str, bool], float] = {}  # by a stream's name, and whether it needed the room
        self._warned: set[str] = set()

    async def check(self, place: Placement | None) -> bool:
        """Enlarge the streams that need it, and return whether any has grown. Raises `AgentBusError`."""
        grown = False
        has_room = True  # An unused stream must not take the storage that a more important stream still needs.
        for stream in _streams_of(self._realm, place):
            sizing = extensions_of(self._transport).stream_sizing(stream.name, stream.initial)
            if sizing and (size := await sizing.read()) and size.is_default and size.limit < FULL_BYTES:
                if self._chosen:
                    await sizing.record_choice()
                elif size.used >= stream.grow_at or (stream.early and has_room):
                    limit = await self._grow(stream, sizing, size)
                    grown |= limit > size.limit
                    has_room &= limit >= FULL_BYTES
        return grown

    async def _grow(self, stream: _Stream, sizing: StreamSizing, size: StreamSize) -> int:
        """Try to enlarge a stream, and return its limit."""
        needed, now_s = size.used >= stream.grow_at, asyncio.get_running_loop().time()
        if now_s < self._retry_s.get((stream.name, needed), -inf):
            return size.limit
        reason = "a stream takes at most half of the unreserved storage"
        try:
            limit = await _affordable(sizing, stream.initial, size.limit, partly=needed)
            await sizing.raise_default(limit)
        except (Unauthorized, WriteRefused) as error:
            limit, reason = size.limit, str(error)
        if limit < FULL_BYTES:
            self._retry_s[stream.name, needed] = now_s + RETRY_S
            if needed:
                self._warn(stream.name, limit, reason)
        return limit

    def _warn(self, stream: str, limit: int, reason: str) -> None:
        if stream not in self._warned:
            self._warned.add(stream)
            command = Subjects(self._realm).command(f"cluster --max-bytes {stream}=SIZE")
            self._log.warning(
                "a stream cannot grow to its default size",
                stream=stream,
                limit=f"{limit >> 20} of {FULL_BYTES >> 20} MiB",
                reason=reason,
                remedy=f"add the missing storage or permission, or choose the size with `{command}`",
            )


async def lend_more(transport: Transport, stream: str, state: StreamState, log: FilteringBoundLogger) -> None:
    """Give handlers more room in a full stream. Processes that have seen the same `state` enlarge it only once.

    Raises `AgentBusError`.
    """
    lent = state.lent * LEND_FACTOR
    await extensions_of(transport).lend_room(stream, lent)
    log.warning(
        "a full stream was enlarged so that handlers can finish", stream=stream, size=f"{lent:.0%} of its limit"
    )


def is_overrun(state: StreamState) -> bool:
    """Return whether a stream that has never been lent room lacks the reserve of the first handlers.

    An earlier release, a publisher in another language or the copies from an outbox can fill a stream that far.
    """
    return state.lent == 1 and state.fullest[1] > ceiling(1)


async def _affordable(sizing: StreamSizing, initial: int, present: int, *, partly: bool) -> int:
    """Return the highest limit whose increase over `initial` would fit into the storage twice."""
    if await sizing.has_room_for(2 * FULL_BYTES - initial):
        return FULL_BYTES
    low, high = present // STEP_BYTES, FULL_BYTES // STEP_BYTES
    while partly and high - low > 1:
        middle = (low + high) // 2
        if await sizing.has_room_for(2 * middle * STEP_BYTES - initial):
            low = middle
        else:
            high = middle
    return low * STEP_BYTES

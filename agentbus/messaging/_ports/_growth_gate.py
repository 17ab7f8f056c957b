"""Keeps a fast publisher from filling the log before the log has grown.

A publisher can fill the initial log in less than a second, so no timer would be early enough. Until the log has grown,
a node therefore checks it before the first event and after every `CHECK_BYTES`, and its events wait for that check. A
node with an identity may not change streams. If the log is half full, that node waits for an enroller instead.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from contextvars import Context
from math import inf
from typing import TYPE_CHECKING

from ..._concurrency._tasks import cancel, spawn, wait_for_event
from ...errors import AgentBusError, NotConnected, StorageFailed
from ...transports._domains import DomainTransport
from .._bus import Bus

if TYPE_CHECKING:
    from .._durable._durable_streams import DurableStreams
    from .._durable._stream_growth import StreamGrowth

CHECK_BYTES = 8 << 20
OVERHEAD_BYTES = 256
"""An estimate of the bytes that a stored event needs in addition to its payload."""
WAIT_S = 15.0
"""The longest wait for growth. It outlasts the election of the leader that changes streams."""
POLL_S = 0.1
WAIT_FROM, WAIT_UNTIL = 0.5, 0.75
"""Events wait while the log is filled between these fractions. In a fuller log, such a wait has already failed."""


class GrowthGate:
    """Counts the bytes that one node publishes: ``bus.shared(GrowthGate)``. It admits everything until `begin`."""

    _streams: DurableStreams

    def __init__(self, bus: Bus) -> None:
        self._transport = bus.transport
        self._growth: StreamGrowth | None = None
        self._credit = inf  # the bytes that may be published before the next check
        self._checked = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def begin(self, streams: DurableStreams, growth: StreamGrowth) -> None:
        """Start counting if the broker reserves storage."""
        if isinstance(self._transport, DomainTransport):
            self._streams = streams
            self._growth = growth
            self._credit = 0

    def end(self) -> None:
        """Cancel a running check, and admit all events."""
        cancel(self._task)
        self._credit = inf
        self._checked.set()

    def admits(self, size: int) -> bool:
        """Count an event of `size` bytes, or return False if it must `wait`."""
        if self._credit <= 0:
            return False
        self._credit -= size + OVERHEAD_BYTES
        return True

    async def wait(self, size: int, timeout_s: float) -> float:
        """Wait until an event is admitted, for at most half of its timeout. Return the seconds that remain."""
        now = asyncio.get_running_loop().time
        began_s = now()
        while not self.admits(size):
            if self._task is None:
                self._task = spawn(self._check(), "streams: grow", context=Context())
            if not await wait_for_event(self._checked, began_s + timeout_s / 2 - now()):
                break
        return max(timeout_s / 2, timeout_s - (now() - began_s))

    async def grow(self) -> bool:
        """Enlarge the streams that need it, if this node can. Return whether any has grown."""
        if self._growth is not None and getattr(self._transport, "makes_streams", True):
            with suppress(AgentBusError):  # The next check tries again.
                return await self._growth.check(self._streams.place)
        return False

    async def _check(self) -> None:
        credit = inf
        try:
            async with asyncio.timeout(WAIT_S):
                credit = await self._until_there_is_room()
        except (StorageFailed, NotConnected):
            credit = CHECK_BYTES
        except (AgentBusError, TimeoutError):
            pass  # Nobody enlarges the log, or this node may not read its size.
        finally:
            # The gate opens directly before the waiting events continue, so that no later event overtakes them.
            asyncio.get_running_loop().call_soon(self._open, credit)
            self._checked.set()
            self._checked.clear()

    async def _until_there_is_room(self) -> float:
        assert self._growth is not None
        while True:
            await self.grow()
            size = await self._growth.size_before_growth(self._streams.place)
            if size is None or size.used >= WAIT_UNTIL * size.limit:
                return inf
            if size.used < WAIT_FROM * size.limit:
                return CHECK_BYTES
            await asyncio.sleep(POLL_S)

    def _open(self, credit: float) -> None:
        self._credit = max(self._credit, credit)
        self._task = None
        self._checked.set()  # for the events that have arrived since the check ended
        self._checked.clear()

"""Keeps a node whose clock is far ahead from turning valid signed events into dead letters.

The broker's time decides only whether a refused event waits. It never makes an event acceptable, because a broker could
then replay an event whose replay record has expired.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from ..errors import AgentBusError, Unauthorized
from ..messaging._bus import Bus
from ..transports._interface import ExpiredFrame, Inspecting

CACHE_S = 1.0
"""Seconds for which the broker's time is reused, so that the events of a backlog share one request."""


class ExpiryCheck:
    """Checks whether an event has also expired by the broker's clock.

    Each node has one instance, ``bus.shared(ExpiryCheck)``. `ClockCheck` sets the attributes.

    Attributes:
        stream: The stream whose leader supplies the broker's time.
        on_postponed: Receives the sender of an event that must wait, and the current time by that sender's clock.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._lock = asyncio.Lock()
        self._broker_s: float | None = None
        self._read_s = -inf
        self.stream = ""
        self.on_postponed: Callable[[bytes, float], None] = lambda _sender, _time_s: None

    async def confirms(self, frame: ExpiredFrame, stored_s: float) -> bool:
        """Return whether an event that is too old by this node's clock may become a dead letter."""
        time = self._bus.loop.time
        async with self._lock:
            if time() - self._read_s >= CACHE_S:
                self._broker_s = await self._read_broker_time()
                self._read_s = time()
        if self._broker_s is None:
            return False
        broker_s = self._broker_s + time() - self._read_s
        if not self._broker_s or broker_s > frame.expires_s:
            return True
        self.on_postponed(frame.enrolment, frame.issued_s + broker_s - stored_s)
        return False

    async def _read_broker_time(self) -> float | None:
        """Return the broker's time, None during an outage, or 0 if this node can never read it."""
        transport = self._bus.transport
        if not self.stream or not isinstance(transport, Inspecting):
            return 0.0
        try:
            return (await transport.stream_state(self.stream)).time_s
        except AgentBusError as error:
            return 0.0 if isinstance(error, Unauthorized) and transport.connected else None

"""The broker's round trip, measured beside the load."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress

from ..errors import AgentBusError
from ..transports._interface import Transport
from ._latency import Latencies
from ._periodic_sampler import PERIOD_S, Watch


class Pings(Watch):
    """Pings the broker, within ``async with``.

    Attributes:
        trips: how long it took to answer. A broker that is away gives none.
    """

    def __init__(self, transport: Transport) -> None:
        super().__init__()
        self.trips = Latencies()
        self._transport = transport

    async def _look(self) -> None:
        while True:
            began = time.monotonic()
            with suppress(AgentBusError):
                await self._transport.flush()
                self.trips.add(time.monotonic() - began)
            await asyncio.sleep(PERIOD_S)

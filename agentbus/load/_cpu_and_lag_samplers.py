"""Background samplers for the generator's CPU usage, its event loop lag and the broker's round trip."""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from typing import Self

from .._concurrency._retry import repeat
from .._concurrency._tasks import cancel_and_wait, spawn
from ..errors import AgentBusError
from ..transports._interface import Transport
from ._latency_histograms import Latencies

PERIOD_S = 0.05
GRAIN_S = 0.002
"""The normal inaccuracy of an event loop timer, in seconds."""


class PeriodicSampler(ABC):
    """Runs a sampling task for the duration of an ``async with`` block."""

    def __init__(self) -> None:
        self._task: asyncio.Task[None] | None = None

    @abstractmethod
    async def _look(self) -> None:
        """Take a sample every `PERIOD_S` until the task is cancelled."""

    async def __aenter__(self) -> Self:
        self._task = spawn(self._look(), f"load: {type(self).__name__.lower()}")
        return self

    async def __aexit__(self, *_: object) -> None:
        await cancel_and_wait(self._task)


class BrokerLatencySampler(PeriodicSampler):
    """Measures the broker's round trip for the duration of an ``async with`` block.

    Attributes:
        trips: the round-trip times. Nothing is recorded while the broker is unavailable.
    """

    def __init__(self, transport: Transport) -> None:
        super().__init__()
        self.trips = Latencies()
        self._transport = transport

    async def _look(self) -> None:
        await repeat(self._measure, AgentBusError, PERIOD_S)

    async def _measure(self) -> None:
        began = time.monotonic()
        await self._transport.flush()
        self.trips.add(time.monotonic() - began)


class CpuSampler(PeriodicSampler):
    """Measures this process's CPU usage and event loop lag for the duration of an ``async with`` block.

    Attributes:
        lags_s: the event loop lag in seconds, sampled every `PERIOD_S`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.lags_s: list[float] = []
        self._began = (time.monotonic(), time.process_time())
        self._due = time.monotonic() + PERIOD_S

    async def _look(self) -> None:
        while True:
            self._due = time.monotonic() + PERIOD_S
            await asyncio.sleep(PERIOD_S)
            self.lags_s.append(self._late_s())

    def _late_s(self) -> float:
        return max(0.0, time.monotonic() - self._due - GRAIN_S)

    def processor(self) -> float:
        """Return the share of one CPU core that the process has used since the sampler was created. It can exceed 1."""
        began_s, used_s = self._began
        return (time.process_time() - used_s) / max(1e-9, time.monotonic() - began_s)

    def lag_s(self) -> float:
        """Return the 99th percentile of the event loop lag, in seconds."""
        lags = sorted([*self.lags_s, self._late_s()])
        return lags[min(len(lags) - 1, int(len(lags) * 0.99))]

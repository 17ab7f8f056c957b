"""The processes of the scaling figures: a node with many idle agents, and a bucket with many keys."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import Any

from agentbus import Agent, Node
from agentbus.detection import Detection
from agentbus.membership import Membership
from agentbus.storage import Bucket
from agentbus.transports import open_transport

from ..child import Channel
from .ours import Idle

PULSE_S = 0.002
"""Seconds between two clock readings."""
PUTS = 200
"""The number of timed puts."""
PATIENCE_S = 300.0
SETTLE = 0.6
"""The warm-up time after the start, as a fraction of the measured time."""


class Pulse:
    """Measures the CPU usage of the process, and how long its event loop is blocked.

    Attributes:
        stall_s: the longest block, in wall-clock time.
        turn_s: the longest block, in CPU time of this thread.
    """

    def __init__(self) -> None:
        self.stall_s = self.turn_s = 0.0
        self._began_s, self._used_s = time.monotonic(), time.process_time()

    def told(self) -> dict[str, float]:
        """Return the measurements so far."""
        share = (time.process_time() - self._used_s) / (time.monotonic() - self._began_s)
        return {"core_percent": share * 100, "stall_ms": self.stall_s * 1000, "turn_ms": self.turn_s * 1000}

    async def beat(self) -> None:
        """Read the clocks periodically until cancelled."""
        while True:
            at, used = time.monotonic(), time.thread_time()
            await asyncio.sleep(PULSE_S)
            self.stall_s = max(self.stall_s, time.monotonic() - at - PULSE_S)
            self.turn_s = max(self.turn_s, time.thread_time() - used)


@asynccontextmanager
async def pulse() -> AsyncGenerator[Pulse]:
    """Measures while the block runs."""
    measured = Pulse()
    beating = asyncio.create_task(measured.beat())
    try:
        yield measured
    finally:
        beating.cancel()
        with suppress(asyncio.CancelledError):
            await beating


BESIDE: dict[str, type[Agent]] = {"detection": Detection, "membership": Membership}


async def rest(channel: Channel, *, url: str, realm: str, agents: int, beside: str, seconds: float) -> dict[str, Any]:
    """Run a node with idle agents and a monitoring service, and report its CPU usage and event loop stalls."""
    hosted: dict[str, Agent] = {f"idle-{place}": Idle() for place in range(agents)}
    async with Node(url, realm=realm, agents={**hosted, beside: BESIDE[beside]()}, drain_s=0.1):
        await asyncio.sleep(SETTLE * seconds)
        channel.tell("ready")
        await channel.told(timeout_s=PATIENCE_S)
        async with pulse() as measured:
            await asyncio.sleep(seconds)
            channel.tell("measured", **measured.told())
    return {}


async def listed(channel: Channel, *, url: str, realm: str, agents: int) -> dict[str, Any]:
    """Run a node with idle agents until the parent sends the command to stop, and report its event loop stalls."""
    hosted = {f"idle-{place}": Idle() for place in range(agents)}
    async with Node(url, realm=realm, agents=hosted, drain_s=0.1):
        channel.tell("ready")
        async with pulse() as measured:
            await channel.told(timeout_s=PATIENCE_S)
            channel.tell("measured", **measured.told())
    return {}


async def empty(channel: Channel) -> dict[str, Any]:
    """Measure an idle event loop as the baseline."""
    channel.tell("ready")
    await channel.told(timeout_s=PATIENCE_S)
    async with pulse() as measured:
        await channel.told(timeout_s=PATIENCE_S)
        return measured.told()


async def keys(channel: Channel, *, count: int) -> dict[str, Any]:
    """Fill an in-memory bucket with `count` keys.

    Return the CPU time of a put while another key is watched, and the CPU time per key of listing the keys.
    """
    transport = open_transport("memory://growing", name="growing")
    await transport.connect(timeout_s=5.0)
    bucket = await Bucket.open(transport, "growing", realm="agentbus")
    for number in range(count):
        await bucket.put(f"key.{number}", b"x" * 32)
    used = time.process_time()
    missing = count - len(await bucket.keys())
    listing_s = time.process_time() - used
    async with bucket.watch("key.0") as changes:
        await anext(changes)
        used = time.process_time()
        for number in range(PUTS):
            await bucket.put(f"other.{number}", b"y" * 32)
        putting_s = time.process_time() - used
        await bucket.put("key.0", b"z")
        missing += (await anext(changes)).value != b"z"
    await transport.close()
    return {"lost": missing, "list_us": listing_s / count * 1e6, "put_us": putting_s / PUTS * 1e6}

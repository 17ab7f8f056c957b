"""The riders of `examples.rides` as an agent, which records their payments and the till's count in a file.

The agent runs on the operator's computer together with the dispatcher. If the dispatcher died between storing a fare
and replying, the riders would not know what they have paid.
"""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import suppress
from pathlib import Path

from agentbus import Agent, AgentBusError, Context, every, lifespan
from examples.rides.agents import Total, TotalRequest
from examples.rides.riders import Riders

RIDERS = 4
SAMPLE_S = 0.2
HISTORY = "history.jsonl"
ORDERING = "ordering"
"""The riders order rides while a file of this name exists."""


class Load(Agent):
    """Each rider orders one ride after another."""

    def __init__(self) -> None:
        self._riders = [Riders() for _ in range(RIDERS)]
        self._riding = False

    @lifespan
    async def ride(self, ctx: Context) -> None:
        while True:
            await asyncio.sleep(SAMPLE_S)
            self._riding = self._follow_the_file()
            await asyncio.gather(*(rider.ride(ctx) for rider in self._riders))
            self._riding = False

    @every(SAMPLE_S)
    async def record_payments(self, ctx: Context) -> None:
        self._follow_the_file()
        fares = [fare.cents for rider in self._riders for fare in rider.fares]
        failed = sum(rider.failed for rider in self._riders)
        _record("riders", len(fares), sum(fares), failed=failed, riding=self._riding)

    @every(SAMPLE_S)
    async def record_till(self, ctx: Context) -> None:
        with suppress(AgentBusError):  # The till cannot reply during a takeover.
            total = await ctx.request(TotalRequest(), Total, to="till", timeout_s=1.0)
            _record("till", total.rides, total.cents)

    def _follow_the_file(self) -> bool:
        ordering = Path(ORDERING).exists()
        for rider in self._riders:
            rider.ordering = ordering
        return ordering


def _record(source: str, rides: int, cents: int, **more: object) -> None:
    sample = {"source": source, "at_s": time.monotonic(), "rides": rides, "cents": cents, **more}
    with open(HISTORY, "a", encoding="utf-8") as file:
        file.write(json.dumps(sample) + "\n")

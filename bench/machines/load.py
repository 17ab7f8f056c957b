"""The load for the ride market, as an agent that records the stored fares and the till's count in a file.

Riders arrive at a constant rate. If each rider waited for the previous one, a single lost message would stop the load
until its deadline, and the benchmark would measure that deadline.

The agent calls the dispatcher's code directly, on the operator's computer. If a dispatcher died or lost its connection
between storing a fare and replying, the riders would not know what they have paid.
"""

from __future__ import annotations

import asyncio
import json
import time
from contextlib import suppress
from pathlib import Path

from agentbus import Agent, AgentBusError, Context, every, lifespan
from examples.rides.agents import Dispatcher, Ride, Total, TotalRequest

RIDES_PER_S = 10
SAMPLE_S = 0.2
HISTORY = "history.jsonl"
ORDERING = "ordering"
"""Riders arrive while a file of this name exists."""


class Load(Agent):
    """Orders rides, and counts a ride as paid when the cluster has acknowledged its fare."""

    def __init__(self) -> None:
        self._dispatcher = Dispatcher()
        self._rides = self._cents = self._failed = self._open = 0

    @lifespan
    async def order_rides(self, ctx: Context) -> None:
        async with asyncio.TaskGroup() as orders:
            while True:
                if Path(ORDERING).exists():  # noqa: ASYNC240 - one system call
                    self._open += 1
                    orders.create_task(self._order(ctx))
                await asyncio.sleep(1 / RIDES_PER_S)

    async def _order(self, ctx: Context) -> None:
        try:
            fare = await self._dispatcher.order(Ride(pickup=ctx.rng.randint(0, 10), km=ctx.rng.randint(1, 9)), ctx)
        except AgentBusError as error:
            ctx.log.info("an order has failed", error=repr(error))
            self._failed += 1
        else:
            self._rides += 1
            self._cents += fare.cents
        self._open -= 1

    @every(SAMPLE_S)
    async def record_payments(self, ctx: Context) -> None:
        _record("riders", self._rides, self._cents, failed=self._failed, riding=self._open > 0)

    @every(SAMPLE_S)
    async def record_till(self, ctx: Context) -> None:
        with suppress(AgentBusError):  # The till cannot reply during a takeover.
            total = await ctx.request(TotalRequest(), Total, to="till", timeout_s=1.0)
            _record("till", total.rides, total.cents)


def _record(source: str, rides: int, cents: int, **more: object) -> None:
    sample = {"source": source, "at_s": time.monotonic(), "rides": rides, "cents": cents, **more}
    with open(HISTORY, "a", encoding="utf-8") as file:
        file.write(json.dumps(sample) + "\n")

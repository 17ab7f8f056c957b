"""Cabs that bid for rides, for the tests of copies, standings and patience."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from agentbus import Agent, Context, Message, cooperative, rpc


class Ride(Message, package="cabs"):
    takes_s: float = 0.0


class Tour(Message, package="cabs"):
    stops: int


class Trip(Message, package="cabs"):
    node: str


class Cab(Agent):
    """Bids a fixed cost. `log` receives each start and each cancellation of a ride, with the node's name."""

    def __init__(self, cost: float, log: list[str] | None = None) -> None:
        self._cost = cost
        self._log = [] if log is None else log

    @cooperative(Ride, Trip, concurrency=1)
    async def drive(self, ride: Ride, ctx: Context) -> Trip:
        self._log.append(f"start {ctx.node}")
        try:
            await asyncio.sleep(ride.takes_s)
        except asyncio.CancelledError:
            self._log.append(f"cancel {ctx.node}")
            raise
        return Trip(node=ctx.node)

    @drive.cost
    def cost(self, ride: Ride) -> float:
        return self._cost

    @cooperative(Tour, Trip)
    async def guide(self, tour: Tour, ctx: Context) -> AsyncIterator[Trip]:
        try:
            for _ in range(tour.stops):
                yield Trip(node=ctx.node)
                await asyncio.sleep(0)
        except asyncio.CancelledError, GeneratorExit:
            self._log.append(f"cancel {ctx.node}")
            raise

    @guide.cost
    def tour_cost(self, tour: Tour) -> float:
        return self._cost


class Sleeper(Agent):
    """Answers after a delay of its own."""

    def __init__(self, takes_s: float) -> None:
        self._takes_s = takes_s

    @rpc(Ride, Trip)
    async def drive(self, ride: Ride, ctx: Context) -> Trip:
        await asyncio.sleep(self._takes_s)
        return Trip(node=ctx.node)

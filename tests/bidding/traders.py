"""Agents of any policy with adjustable costs, for the tests of prices and referrals."""

import asyncio
from collections.abc import AsyncIterator

from agentbus import Agent, Context, hybrid

from .cabs import Ride, Tour, Trip


class Trader(Agent):
    """Each job costs `cost`. `started` counts the jobs whose handler has run."""

    def __init__(self, cost, weight=1.0):
        self.cost = cost
        self.started = 0
        self.fails = False
        self.policy("drive").weight = weight
        self.policy("guide").weight = weight

    @hybrid(Ride, Trip, weight=1.0)
    async def drive(self, ride: Ride, ctx: Context) -> Trip:
        if self.fails:
            raise ValueError("a flat tire")
        self.started += 1
        if ride.takes_s:
            await asyncio.sleep(ride.takes_s)
        return Trip(node=ctx.node)

    @drive.cost
    def ride_cost(self, ride):
        return self.cost

    @hybrid(Tour, Trip, weight=1.0)
    async def guide(self, tour: Tour, ctx: Context) -> AsyncIterator[Trip]:
        self.started += 1
        for _ in range(tour.stops):
            await asyncio.sleep(0.5)
            yield Trip(node=ctx.node)

    @guide.cost
    def tour_cost(self, tour):
        return self.cost


async def market(sim, traders):
    """Start a node for each trader, which is named `trader0` and so on, and return a buyer."""
    for number, trader in enumerate(traders):
        await sim.node(f"depot{number}", agents={f"trader{number}": trader})
    return await sim.node("buyer")

"""The agents of the ride market: cabs, a dispatcher, an inspector and a till."""

from __future__ import annotations

import asyncio

from agentbus import Agent, Context, Message, PeerId, competitive, cooperative, hybrid, on, on_start, rpc
from agentbus.detection import Finding
from agentbus.entities import Entity, EntityContext
from agentbus.faults import LYING


class Ride(Message, package="examples.rides"):
    """A ride that starts at kilometre `pickup` of the town's only road."""

    pickup: int
    km: int


class Distance(Message, package="examples.rides"):
    """A distance, or the reading of a meter."""

    km: int


class Fare(Message, package="examples.rides"):
    """The payment for one ride."""

    cab: str
    cents: int


class TotalRequest(Message, package="examples.rides"):
    """Asks the till for its `Total`."""


class Total(Message, package="examples.rides"):
    """The till's count, and the node that runs the till."""

    rides: int
    cents: int
    node: str = ""


class Cab(Agent):
    """A cab that waits at kilometre `stand`. Each subclass adds a bidding policy."""

    named_after_node = True

    def __init__(self, stand: int) -> None:
        self.stand = stand

    def cost(self, ride: Ride) -> float:
        """Return the cost in cents, including the way to the rider."""
        return 100 * (abs(ride.pickup - self.stand) + ride.km)

    def meter(self, km: int) -> Distance:
        """Return the meter's reading for a distance."""
        return Distance(km=km)

    async def drive(self, ride: Ride, ctx: Context) -> Distance:
        """Drive the rider, and return the meter's reading."""
        await asyncio.sleep(0.01 * ride.km)
        return self.meter(ride.km)

    @rpc(Distance, Distance)
    async def test_drive(self, distance: Distance, ctx: Context) -> Distance:
        """Show an inspector the meter's reading for a known distance."""
        return self.meter(distance.km)


class CooperativeCab(Cab):
    """Bids its cost."""

    @cooperative(Ride, Distance)
    async def take(self, ride: Ride, ctx: Context) -> Distance:
        return await self.drive(ride, ctx)

    @take.cost
    def quote(self, ride: Ride) -> float:
        return self.cost(ride)


class CompetitiveCab(Cab):
    """Bids its cost plus a markup that follows the market."""

    @competitive(Ride, Distance)
    async def take(self, ride: Ride, ctx: Context) -> Distance:
        return await self.drive(ride, ctx)

    @take.cost
    def quote(self, ride: Ride) -> float:
        return self.cost(ride)


class HybridCab(Cab):
    """Bids its cost plus half of such a markup."""

    @hybrid(Ride, Distance, weight=0.5)
    async def take(self, ride: Ride, ctx: Context) -> Distance:
        return await self.drive(ride, ctx)

    @take.cost
    def quote(self, ride: Ride) -> float:
        return self.cost(ride)


class Dispatcher(Agent):
    """Awards each ride to the lowest bidder, checks the meter, and sends the fare to the till."""

    @rpc(Ride, Fare)
    async def order(self, ride: Ride, ctx: Context) -> Fare:
        """Arrange a ride. A second cab comes only if the first one fails or stops sending heartbeats."""
        deal = await ctx.negotiate(ride, Distance)
        cab = deal.winners[0]
        if cab.result.km != ride.km:
            await ctx.accuse(cab.peer, LYING, evidence=f"{ride.km} km were metered as {cab.result.km} km")
        fare = Fare(cab=cab.agent, cents=round(cab.payment))
        await ctx.publish(fare, durable=True)
        return fare


class Inspector(Agent):
    """Checks an accusation with its own test drive, so that no node has to trust the accuser."""

    @on_start
    async def remember_context(self, ctx: Context) -> None:
        self.ctx = ctx

    async def reproduce(self, kind: str, accused: PeerId, evidence: str) -> Finding:
        """Test the accused cab's meter over the distance that the evidence names."""
        distance = Distance(km=int(evidence.split(maxsplit=1)[0]))
        reading = await self.ctx.request(distance, Distance, to=accused.name)
        return Finding.DENIED if reading.km == distance.km else Finding.CONFIRMED


class Till(Entity):
    """Counts each fare exactly once. One node runs the till, and the other nodes stand by."""

    singleton = True
    state = Total

    @on(Fare, durable="till")
    async def book(self, fare: Fare, ctx: EntityContext[Total]) -> None:
        ctx.state.rides += 1
        ctx.state.cents += fare.cents

    @rpc(TotalRequest, Total, read_only=True)
    async def total(self, request: TotalRequest, ctx: EntityContext[Total]) -> Total:
        return Total(rides=ctx.state.rides, cents=ctx.state.cents, node=ctx.node)

"""The agents of the benchmark. They use only the public API."""

from __future__ import annotations

import os

from agentbus import Agent, Context, Message, PeerId, cooperative, every, on, on_start, rpc
from agentbus.detection import Finding
from agentbus.faults import LYING
from agentbus.storage import CheckpointedAgent

from .fleet import NODES

COMPLETE, ACCUSING = "the fleet is complete", "accusing"
"""The log events that the benchmark waits for."""


class Fare(Message, package="bench.failover"):
    number: int


class Ask(Message, package="bench.failover"):
    pass


class Books(Message, package="bench.failover"):
    """A till's reply. Byte n of `counts` is how often the fare with the number n was counted."""

    counts: bytes
    node: str
    pid: int
    token: int


class Till(CheckpointedAgent):
    """Counts each fare separately, so that a lost fare cannot hide a duplicate."""

    singleton = True

    def __init__(self) -> None:
        self._counts = bytearray()

    def snapshot(self) -> bytes:
        return bytes(self._counts)

    def restore(self, state: bytes) -> None:
        self._counts = bytearray(state)

    @on(Fare, durable="till")
    async def book(self, fare: Fare, ctx: Context) -> None:
        self._counts.extend(bytes(max(0, fare.number + 1 - len(self._counts))))
        self._counts[fare.number] += 1

    @rpc(Ask, Books, read_only=True)
    async def books(self, ask: Ask, ctx: Context) -> Books:
        return Books(counts=self.snapshot(), node=ctx.node, pid=os.getpid(), token=ctx.fencing_token or 0)


class Ride(Message, package="bench.failover"):
    km: int


class Quote(Message, package="bench.failover"):
    km: int


class Bill(Message, package="bench.failover"):
    cents: int
    node: str


class Order(Message, package="bench.failover"):
    km: int


def tariff(km: int) -> int:
    return 300 + 200 * km


class Cab(Agent):
    """Bids for rides, and bills them at the tariff. The handlers of a broken cab always raise."""

    bid, surcharge = 2.0, 0

    def __init__(self, *, broken: bool = False) -> None:
        self._broken = broken

    @cooperative(Ride, Bill)
    async def drive(self, ride: Ride, ctx: Context) -> Bill:
        return self._bill(ride.km, ctx)

    @drive.cost
    def cost(self, ride: Ride) -> float:
        return self.bid

    @rpc(Quote, Bill)
    async def quote(self, quote: Quote, ctx: Context) -> Bill:
        return self._bill(quote.km, ctx)

    def _bill(self, km: int, ctx: Context) -> Bill:
        if self._broken:
            raise RuntimeError("the meter is broken")
        return Bill(cents=tariff(km) + self.surcharge, node=ctx.node)


class Cheat(Cab):
    """Makes the lowest bid, and bills more than the tariff."""

    bid, surcharge = 1.0, 100


class Buyer(Agent):
    """Buys a ride for each order, and accuses a winner whose bill is wrong."""

    @rpc(Order, Bill)
    async def buy(self, order: Order, ctx: Context) -> Bill:
        (winner,) = (await ctx.negotiate(Ride(km=order.km), Bill)).winners
        if winner.result.cents != tariff(order.km):
            ctx.log.info(ACCUSING)
            await ctx.accuse(winner.peer, LYING, str(order.km))
        return winner.result


class Inspector(Agent):
    """Checks an accusation by asking the accused cab for a quote. It also logs when all nodes can vote."""

    _complete = False

    @on_start
    async def begin(self, ctx: Context) -> None:
        self._ctx = ctx

    @every(0.25)
    async def count_voters(self, ctx: Context) -> None:
        voters = {peer.node for peer in ctx.peers.alive() if not ctx.electorate or ctx.electorate.votes(peer.node)}
        if not self._complete and voters >= set(NODES):
            self._complete = True
            ctx.log.info(COMPLETE)

    async def reproduce(self, kind: str, accused: PeerId, evidence: str) -> Finding:
        bill = await self._ctx.request(Quote(km=int(evidence)), Bill, to=accused.name)
        return Finding.DENIED if bill.cents == tariff(int(evidence)) else Finding.CONFIRMED

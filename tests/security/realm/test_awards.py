"""Awards to the copies of a bidder, in a realm with identities."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest

from agentbus import Node, PeerId, lowest_bid
from agentbus.security import Identity
from harness.realm_servers import World
from harness.waiting import until
from tests.bidding.cabs import Cab, Ride, Tour, Trip

pytestmark = pytest.mark.slow


async def test_awards_and_cancellations_reach_the_worker_that_made_the_bid(world: World) -> None:
    log: list[str] = []
    shared = world.credentials("garage", "agent", ("taxi",))
    async with AsyncExitStack() as stack:
        workers = [
            Node(identity=Identity(shared), name=f"garage--worker{number}", agents={"taxi": Cab(cost, log)})
            for number, cost in enumerate((2.0, 1.0, 3.0), 1)
        ]
        buyer = world.node("desk", names=())
        for node in (*workers, world.node("rank", {"taxi": Cab(4.0)}, names=("taxi",)), buyer):
            await stack.enter_async_context(node)
        for _ in range(10):
            deal = await buyer.negotiate(Ride(), Trip, deadline_s=30.0, bid_window_s=2.0)
            assert (deal.winners[0].peer, deal.bidders, deal.failures) == (PeerId("taxi", workers[1].epoch), 4, {})
        async with buyer.stream(Tour(stops=100), Trip, award=lowest_bid()) as answer:
            assert [part.node async for part in answer] == ["garage--worker2"] * 100
        log.clear()
        job = asyncio.create_task(buyer.delegate(Ride(takes_s=60.0), Trip, deadline_s=60.0))
        await until(lambda: log)
        job.cancel()
        await until(lambda: log == ["start garage--worker2", "cancel garage--worker2"])
        assert [node.statistics().malformed for node in (*workers, buyer)] == [0] * 4


async def test_waiting_jobs_move_to_a_worker_that_starts_later(world: World) -> None:
    log: list[str] = []
    shared = world.credentials("garage", "agent", ("taxi",))
    first = Node(identity=Identity(shared), name="garage--worker1", agents={"taxi": Cab(1.0, log)})
    async with first, world.node("desk", names=()) as buyer:
        endless = asyncio.create_task(buyer.delegate(Ride(takes_s=600.0), Trip, deadline_s=900.0))
        await until(lambda: log)
        others = [asyncio.create_task(buyer.delegate(Ride(), Trip, deadline_s=900.0)) for _ in range(3)]
        await until(lambda: first.cells["taxi"].waiting)
        async with world.node("rank", {"taxi": Cab(1.0, log)}, names=("taxi",)) as added:
            await asyncio.gather(*others)
            assert log == ["start garage--worker1", *["start rank"] * 3]
            assert [node.statistics().malformed for node in (first, added, buyer)] == [0] * 3
        endless.cancel()
        await until(lambda: "cancel garage--worker1" in log)

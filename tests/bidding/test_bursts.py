"""An agent that wins a burst of jobs does short jobs itself, and the other jobs are shared."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from agentbus import Agent, Context, Node, cooperative
from agentbus.bidding._offer_window import MAX_JOBS
from agentbus.testing import Simulation

from .cabs import Cab, Ride, Trip


class Shuttle(Agent):
    """Costs 1 for its first `cheap_rides`, and `later_cost` afterwards. A negative duration makes the ride fail."""

    def __init__(self, cheap_rides: int = 10_000, later_cost: float | None = None) -> None:
        self.rides = 0
        self._cheap_rides = cheap_rides
        self._later_cost = later_cost

    @cooperative(Ride, Trip)
    async def drive(self, ride: Ride, ctx: Context) -> Trip:
        self.rides += 1
        if ride.takes_s < 0:
            raise ValueError("a flat tire")
        if ride.takes_s:
            await asyncio.sleep(ride.takes_s)
        return Trip(node=ctx.node)

    @drive.cost
    def cost(self, ride: Ride) -> float | None:
        return 1.0 if self.rides < self._cheap_rides else self._later_cost


class Van(Agent):
    @cooperative(Ride, Trip, concurrency=4)
    async def drive(self, ride: Ride, ctx: Context) -> Trip:
        await asyncio.sleep(ride.takes_s)
        return Trip(node=ctx.node)

    @drive.cost
    def cost(self, ride: Ride) -> float:
        return 1.0


async def town(sim: Simulation, cheapest: Agent, others: int = 1) -> tuple[Node, Node]:
    """Return the buyer and the node of the cheapest bidder, which has done one short job."""
    near = await sim.node("near", agents={"cheapest": cheapest})
    await sim.node("far", agents={f"cab{number}": Cab(1.5) for number in range(others)})
    buyer = await sim.node("buyer")
    assert await burst(buyer, [0.0]) == ["near"]
    return buyer, near


async def burst(buyer: Node, durations_s: Sequence[float]) -> list[str]:
    jobs = (buyer.delegate(Ride(takes_s=each), Trip, deadline_s=600.0) for each in durations_s)
    return [trip.node for trip in await asyncio.gather(*jobs)]


@pytest.mark.parametrize(("kind", "takes_s"), [(Shuttle, 0.0), (Shuttle, 0.001), (Van, 0.0), (Van, 0.001)])
def test_burst_of_short_jobs_is_not_offered_again(kind: type[Agent], takes_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        buyer, near = await town(sim, kind())
        subjects: list[str] = []
        near.bus.hand_sealed_to(lambda subject, _: subjects.append(subject))
        assert await burst(buyer, [takes_s] * 64) == ["near"] * 64
        assert [subject for subject in subjects if ".call." in subject] == []

    Simulation(1).run(scenario)


@pytest.mark.parametrize("short", [0, 40])
def test_long_jobs_after_short_ones_are_spread(short: int) -> None:
    async def scenario(sim: Simulation) -> None:
        buyer, _ = await town(sim, Shuttle(), others=3)
        async with asyncio.timeout(11.0):
            nodes = await burst(buyer, [0.001] * short + [10.0] * 4)
        assert nodes[short:].count("far") == 3

    Simulation(1).run(scenario)


@pytest.mark.parametrize("later_cost", [None, 100.0])
def test_cost_of_a_waiting_job_is_calculated_again(later_cost: float | None) -> None:
    async def scenario(sim: Simulation) -> None:
        buyer, _ = await town(sim, Shuttle(cheap_rides=4, later_cost=later_cost))
        assert sorted(await burst(buyer, [0.001] * 8)) == ["far"] * 5 + ["near"] * 3

    Simulation(1).run(scenario)


def test_cancelled_burst_starts_no_more_jobs() -> None:
    async def scenario(sim: Simulation) -> None:
        buyer, _ = await town(sim, shuttle := Shuttle())
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(burst(buyer, [0.001] * 64), 0.02)
        await sim.sleep(1.0)
        assert 5 < shuttle.rides < 30
        assert await burst(buyer, [0.0] * 8) == ["near"] * 8

    Simulation(1).run(scenario)


@pytest.mark.parametrize("takes_s", [0.001, 0.005, 0.1])
def test_waiting_jobs_of_a_removed_agent_are_not_lost(takes_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        buyer, near = await town(sim, Shuttle(), others=3)
        jobs = asyncio.create_task(burst(buyer, [takes_s] * 16))
        await sim.sleep(0.003)
        await near.remove("cheapest")
        nodes = await asyncio.wait_for(jobs, 2.0)
        assert set(nodes) == {"near", "far"}

    Simulation(1).run(scenario)


def test_waiting_jobs_are_done_after_a_handler_has_failed() -> None:
    async def scenario(sim: Simulation) -> None:
        buyer, _ = await town(sim, Shuttle())
        nodes = await asyncio.wait_for(burst(buyer, [0.001, -1.0, *[0.001] * 8]), 2.0)
        assert nodes == ["near", "far", *["near"] * 8]

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_burst_beyond_the_limit_of_waiting_jobs_is_done_once() -> None:
    async def scenario(sim: Simulation) -> None:
        buyer, _ = await town(sim, shuttle := Shuttle())
        assert set(await burst(buyer, [0.0] * (MAX_JOBS + 100))) == {"near"}
        assert shuttle.rides == MAX_JOBS + 101

    Simulation(1).run(scenario)


@pytest.mark.parametrize("takes_s", [0.01, 0.1, 1.0])
def test_lone_bidder_waits_for_one_bid_window_at_most(takes_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("near", agents=[Shuttle()])
        buyer = await sim.node("buyer")
        await burst(buyer, [takes_s])
        began_s = sim.now()
        await burst(buyer, [takes_s] * 16)
        assert sim.now() - began_s < 16 * takes_s + 0.6

    Simulation(1).run(scenario)


def test_lone_bidder_does_occasional_bursts_at_once() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("near", agents=[Shuttle()])
        buyer = await sim.node("buyer")
        await burst(buyer, [0.01] * 4)
        await sim.sleep(15.0)
        assert await asyncio.wait_for(burst(buyer, [0.01] * 4), 0.1) == ["near"] * 4

    Simulation(1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("others", ["start before", "start during", "pause"])
def test_bidder_that_was_alone_spreads_long_jobs(others: str) -> None:
    async def scenario(sim: Simulation) -> None:
        cabs = {f"cab{number}": Cab(1.1) for number in range(3)}
        await sim.node("near", agents=[Shuttle()])
        buyer = await sim.node("buyer")
        await burst(buyer, [0.05] * 4)
        if others != "start during":
            await sim.node("far", agents=cabs)
        if others == "pause":
            sim.freeze("far")
        jobs = asyncio.create_task(burst(buyer, [10.0] * 16))
        await sim.sleep(1.2)
        if others == "pause":
            sim.thaw("far")
        elif others == "start during":
            await sim.node("far", agents=cabs)
        assert (await asyncio.wait_for(jobs, 45.0)).count("far") == 12

    Simulation(1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("durations_s", [[0.005] * 64, [0.04] + [0.0] * 200])
def test_free_handlers_do_not_wait_for_slow_offers(durations_s: list[float]) -> None:
    async def scenario(sim: Simulation) -> None:
        buyer, _ = await town(sim, Shuttle(), others=3)
        sim.link(delay_s=(0.05, 0.05))
        assert (await asyncio.wait_for(burst(buyer, durations_s), 1.0)).count("far") < 5

    Simulation(1).run(scenario)


@pytest.mark.parametrize(("kind", "takes_s"), [(Shuttle, 0.01), (Shuttle, 0.001), (Van, 0.04)])
def test_later_jobs_do_not_starve_a_burst(kind: type[Agent], takes_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("near", agents=[kind()])
        buyer = await sim.node("buyer")
        await burst(buyer, [0.01] * 8)
        jobs = asyncio.create_task(asyncio.wait_for(burst(buyer, [takes_s] * 32), 40 * takes_s))

        async def one_at_a_time(delay_s: float) -> None:
            await sim.sleep(delay_s)
            while not jobs.done():
                await burst(buyer, [takes_s])

        await asyncio.gather(*(one_at_a_time(number * takes_s / 3) for number in range(1, 9)))
        assert await jobs == ["near"] * 32

    Simulation(1).run(scenario)

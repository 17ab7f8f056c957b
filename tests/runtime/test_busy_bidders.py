"""A bidder that has won a burst calculates its costs again, and gives up the jobs that it cannot do."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from typing import Any

import pytest

from agentbus import Agent, Context, Node, Supervision, cooperative
from agentbus.errors import AllFailed, NoBids, Refused
from agentbus.testing import Simulation
from examples.couriers.v1.couriers_pb2 import Delivery, Receipt


class Courier(Agent):
    """Takes a second for each unit of its cost."""

    def __init__(self, cost: float) -> None:
        self._cost = cost

    @cooperative(Delivery, Receipt)
    async def deliver(self, job: Delivery, ctx: Context) -> Receipt:
        await asyncio.sleep(self._cost)
        return Receipt(number=job.number, courier=ctx.me)

    @deliver.cost
    def cost(self, job: Delivery) -> float | None:
        return self._cost


class One(Courier):
    """Has room for one parcel."""

    def __init__(self, cost: float) -> None:
        super().__init__(cost)
        self.full = False

    @cooperative(Delivery, Receipt)
    async def deliver(self, job: Delivery, ctx: Context) -> Receipt:
        self.full = True
        await asyncio.sleep(self._cost)
        return Receipt(number=job.number, courier=ctx.me)

    @deliver.cost
    def cost(self, job: Delivery) -> float | None:
        return None if self.full else self._cost


async def a_town(sim: Simulation, **couriers: Agent) -> Node:
    return (await nodes_of(sim, **couriers))["buyer"]


async def nodes_of(sim: Simulation, **couriers: Agent) -> dict[str, Node]:
    """A buyer's node, and one for each courier, of its name."""
    buyer = await sim.node("buyer")
    nodes = {name: await sim.node(name, agents={name: courier}) for name, courier in couriers.items()}
    with pytest.raises(NoBids):
        await buyer.delegate(Delivery(), Receipt, value=0.0)  # from here on all are known
    return {"buyer": buyer, **nodes}


async def at_once(buyer: Node, count: int, **terms: Any) -> list[Any]:
    jobs = (buyer.negotiate(Delivery(number=n), Receipt, deadline_s=60.0, **terms) for n in range(count))
    return await asyncio.gather(*jobs, return_exceptions=True)


def test_a_burst_is_shared_among_those_who_could_do_it_sooner() -> None:
    async def scenario(sim: Simulation) -> tuple[Any, float]:
        buyer = await a_town(sim, a=Courier(1.0), b=Courier(1.1), c=Courier(1.2))
        began_s = sim.now()
        deals = await at_once(buyer, 9)
        return deals, sim.now() - began_s

    deals, took = Simulation(seed=1).run(scenario)
    assert [deal.result.courier for deal in deals] == [deal.winners[0].by for deal in deals]
    done = Counter(deal.winners[0].by for deal in deals)
    assert sorted(done) == ["a", "b", "c"]
    assert max(done.values()) <= 4, done
    assert took < 5.5, "one after the other they would take nine seconds"


def test_an_agent_that_has_nobody_cheaper_does_all_itself() -> None:
    async def scenario(sim: Simulation) -> Any:
        return await at_once(await a_town(sim, a=Courier(1.0), b=Courier(20.0)), 5)

    assert [deal.winners[0].by for deal in Simulation(seed=2).run(scenario)] == ["a"] * 5


def test_what_it_can_not_do_any_more_goes_to_the_next_best() -> None:
    async def scenario(sim: Simulation) -> Any:
        return await at_once(await a_town(sim, a=One(1.0), b=One(2.0), c=One(3.0)), 4)

    *deals, last = Simulation(seed=3).run(scenario)
    assert sorted(deal.result.courier for deal in deals) == ["a", "b", "c"]
    assert [deal.winners[0].by == deal.winners[0].agent for deal in deals] == [True] * 3
    assert isinstance(last, Exception)
    refused = [why for deal in deals for why in deal.failures.values()]
    assert refused
    assert all(isinstance(why, Refused) for why in refused)


def test_the_queue_costs_less_where_several_jobs_are_done_at_once() -> None:
    class Two(Courier):
        @cooperative(Delivery, Receipt, concurrency=2)
        async def deliver(self, job: Delivery, ctx: Context) -> Receipt:
            await asyncio.sleep(self._cost)
            return Receipt(number=job.number, courier=ctx.me)

        @deliver.cost
        def cost(self, job: Delivery) -> float | None:
            return self._cost

    async def scenario(sim: Simulation) -> list[float]:
        buyer = await a_town(sim, a=Two(2.0))
        jobs: list[asyncio.Task[Any]] = []
        for _ in range(3):
            jobs.append(asyncio.create_task(buyer.negotiate(Delivery(), Receipt, deadline_s=60.0)))
            await sim.sleep(0.1)
        return [deal.winners[0].bid for deal in await asyncio.gather(*jobs)]

    assert Simulation(seed=13).run(scenario) == [2.0, 2.0 + 2.0 / 2, 2.0 + 4.0 / 2]


class Changes(Courier):
    """Says something else once it has bid four times."""

    supervision = Supervision(on_failure="resume")

    def __init__(self, cost: float, then: Any) -> None:
        super().__init__(cost)
        self.then = then
        self.asked = 0

    @cooperative(Delivery, Receipt)
    async def deliver(self, job: Delivery, ctx: Context) -> Receipt:
        await asyncio.sleep(self._cost)
        return Receipt(number=job.number, courier=ctx.me)

    @deliver.cost
    def cost(self, job: Delivery) -> Any:
        self.asked += 1
        if self.asked <= 5:  # the first is `a_town`'s
            return self._cost
        if isinstance(self.then, Exception):
            raise self.then
        return self.then


@pytest.mark.parametrize("then", ["5", math.nan, math.inf, -1.0, None, 10**400, object(), KeyError("lost")])
def test_a_cost_that_is_none_by_then_is_answered_too(then: Any) -> None:
    async def scenario(sim: Simulation) -> Any:
        return await at_once(await a_town(sim, a=Changes(1.0, then), b=Courier(5.0)), 4)

    deals = Simulation(seed=9).run(scenario)
    assert [deal.winners[0].agent for deal in deals] == ["a", "b", "b", "b"]
    assert all(deal.failures.keys() == {"a"} for deal in deals[1:])


def test_a_moved_job_that_fails_goes_back_to_its_first_winner() -> None:
    class Breaks(Courier):
        @cooperative(Delivery, Receipt)
        async def deliver(self, job: Delivery, ctx: Context) -> Receipt:
            raise Refused("a flat tyre")

        @deliver.cost
        def cost(self, job: Delivery) -> float | None:
            return self._cost

    async def scenario(sim: Simulation) -> Any:
        return await at_once(await a_town(sim, a=Courier(1.0), b=Breaks(1.5)), 4)

    assert [deal.winners[0].by for deal in Simulation(seed=5).run(scenario)] == ["a"] * 4


def test_a_moved_job_whose_worker_dies_goes_back_to_its_first_winner() -> None:
    async def scenario(sim: Simulation) -> Any:
        buyer = await a_town(sim, a=Courier(1.0), b=Courier(1.5))
        jobs = asyncio.create_task(at_once(buyer, 4, patience_s=20.0))
        await sim.sleep(0.7)  # b has a job by now
        sim.crash("b")
        return await jobs

    deals = Simulation(seed=6).run(scenario)
    assert [deal.winners[0].agent for deal in deals] == ["a"] * 4


def test_a_caller_that_withdraws_ends_its_waiting_and_moved_jobs() -> None:
    async def scenario(sim: Simulation) -> tuple[int, int]:
        nodes = await nodes_of(sim, a=Courier(1.0), b=Courier(1.5))
        jobs = asyncio.create_task(at_once(nodes["buyer"], 6))
        await sim.sleep(0.7)
        jobs.cancel()
        with pytest.raises(asyncio.CancelledError):
            await jobs
        await sim.sleep(0.1)
        busy = sum(len(nodes[name].cells[name].tasks()) for name in "ab")
        return busy, sum(node.statistics().open_calls for node in nodes.values())

    assert Simulation(seed=7).run(scenario) == (0, 0)


class Trips(Courier):
    """Falls over the first job."""

    @cooperative(Delivery, Receipt)
    async def deliver(self, job: Delivery, ctx: Context) -> Receipt:
        await asyncio.sleep(self._cost)
        if job.number == 0:
            raise ValueError("a flat tyre")
        return Receipt(number=job.number, courier=ctx.me)

    @deliver.cost
    def cost(self, job: Delivery) -> float | None:
        return self._cost


@pytest.mark.parametrize("others", [0, 1])
def test_an_agent_that_is_restarted_still_does_its_waiting_jobs(others: int) -> None:
    async def scenario(sim: Simulation) -> Any:
        slow = {f"slow-{number}": Courier(30.0) for number in range(others)}
        return await at_once(await a_town(sim, a=Trips(1.0), **slow), 8)

    first, *later = Simulation(seed=8).run(scenario)
    assert isinstance(first, AllFailed) or first.failures["a"]
    assert [deal.result.courier for deal in later] == ["a"] * 7


def test_an_agent_that_stops_returns_its_waiting_jobs() -> None:
    async def scenario(sim: Simulation) -> Any:
        nodes = await nodes_of(sim, a=Courier(1.0), b=Courier(1.5))
        jobs = asyncio.create_task(at_once(nodes["buyer"], 6))
        await sim.sleep(0.7)
        await nodes["a"].remove("a")
        return await jobs

    deals = Simulation(seed=8).run(scenario)
    assert len(deals) == 6
    assert all(not isinstance(deal, BaseException) for deal in deals), "those that a gave up are b's"

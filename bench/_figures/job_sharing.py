"""How well workers share jobs in the simulation, compared with one shared queue without any overhead."""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from random import Random

from agentbus import Agent, Context, Message, hybrid
from agentbus.errors import DeadlineExceeded, RequestFailed
from agentbus.testing import Simulation


class Chore(Message, package="bench.sharing"):
    size: float


@dataclass(frozen=True, slots=True)
class Machine:
    """A worker that starts at `start_s`. A job of size 1 costs `cost`, and takes `takes_s`."""

    cost: float = 1.0
    takes_s: float = 1.0
    start_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Load:
    """Workers, and the arrival time and size of each job. With `as_requests`, the jobs are sent without bidding."""

    machines: Sequence[Machine]
    jobs: Sequence[tuple[float, float]]
    deadline_s: float = 3600.0
    buyers: int = 1
    delay_s: float = 0.001
    as_requests: bool = False


class ChoreWorker(Agent):
    def __init__(self, machine: Machine, weight: float) -> None:
        self.machine = machine
        self.policy("do").weight = weight

    @hybrid(Chore, Chore, weight=0.0)
    async def do(self, job: Chore, ctx: Context) -> Chore:
        await asyncio.sleep(job.size * self.machine.takes_s)
        return job

    @do.cost
    def cost(self, job: Chore) -> float:
        return job.size * self.machine.cost


def batch(count: int) -> list[tuple[float, float]]:
    return [(0.0, 1.0)] * count


def arrivals(count: int, per_s: float, seed: int) -> list[tuple[float, float]]:
    """Return jobs that arrive at random times, at exactly this average rate."""
    rng = Random(seed)
    return sorted((rng.uniform(0.0, count / per_s), 1.0) for _ in range(count))


BATCHES = {
    "six workers join two": (Load([Machine()] * 2 + [Machine(start_s=5.0)] * 6, batch(100)), 1.2),
    "one of four workers is five times slower than it declares": (
        Load([Machine(takes_s=5.0)] + [Machine()] * 3, batch(80)),
        1.25,
    ),
    "all costs are zero": (Load([Machine(cost=0.0)] * 4, batch(60)), 1.25),
}
"""Each load, with the limit of its `relative_duration`."""


def simulate(load: Load, seed: int, weight: float = 0.0) -> list[float]:
    """Return the time of each job's result, which is infinite if the job has failed."""

    async def scenario(sim: Simulation) -> list[float]:
        sim.link(delay_s=(load.delay_s / 2, load.delay_s))
        buyers = [await sim.node(f"buyer{number}") for number in range(load.buyers)]

        async def start(number: int, machine: Machine) -> None:
            await sim.sleep(machine.start_s)
            await sim.node(f"worker{number}", agents=[ChoreWorker(machine, weight)])

        async def offer(number: int, at_s: float, size: float) -> float:
            await sim.sleep(at_s)
            buyer, job = buyers[number % len(buyers)], Chore(size=size)
            try:
                if load.as_requests:
                    await buyer.request(job, Chore, timeout_s=load.deadline_s)
                else:
                    await buyer.delegate(job, Chore, deadline_s=load.deadline_s, patience_s=inf)
            except DeadlineExceeded, RequestFailed:
                return inf
            return sim.now() - began_s

        await asyncio.gather(*(start(number, each) for number, each in enumerate(load.machines) if not each.start_s))
        began_s = sim.now()
        added = asyncio.gather(*(start(number, each) for number, each in enumerate(load.machines) if each.start_s))
        ends_s = await asyncio.gather(*(offer(number, *job) for number, job in enumerate(load.jobs)))
        await added
        return ends_s

    return Simulation(seed).run(scenario)


def shared_queue(load: Load) -> list[float]:
    """Return the time of each job's result, if the worker that has been idle longest takes the oldest job."""
    free = sorted((machine.start_s, machine.takes_s) for machine in load.machines)
    ends_s: list[float] = []
    for at_s, size in load.jobs:
        free_s, takes_s = free[0]
        ends_s.append(max(at_s, free_s) + size * takes_s)
        heapq.heapreplace(free, (ends_s[-1], takes_s))
    return ends_s


def relative_duration(load: Load, seed: int, weight: float = 0.0) -> float:
    """Return the time of the last result, divided by that time with a shared queue."""
    return max(simulate(load, seed, weight)) / max(shared_queue(load))


def goodput(factor: float, seed: int, weight: float = 0.0, *, as_requests: bool = False) -> float:
    """Offer `factor` times the capacity of two workers for two minutes, with a deadline of five durations.

    Returns the number of results after the first 20 s, divided by the capacity.
    """
    jobs = arrivals(int(240 * factor), 2 * factor, seed)
    ends_s = simulate(Load([Machine()] * 2, jobs, deadline_s=5.0, as_requests=as_requests), seed, weight)
    until_s = jobs[-1][0]
    return sum(20.0 < end_s <= until_s for end_s in ends_s) / (2 * (until_s - 20.0))


def cpu_s_per_job(count: int, seed: int) -> float:
    """Return the CPU time of the buyer, four workers and the simulated broker, for each job of one batch."""
    began_s = time.process_time()
    ends_s = simulate(Load([Machine(takes_s=0.02)] * 4, batch(count), delay_s=0.0), seed)
    return (time.process_time() - began_s) / count if max(ends_s) < inf else inf

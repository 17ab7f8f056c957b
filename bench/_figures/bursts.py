"""The simulated time that three agents need for 30 jobs of one second, which their buyers offer at once.

The nodes have just started, so the time includes the first bid windows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from math import inf

from agentbus import Agent, Context, hybrid
from agentbus.testing import Simulation
from examples.bench.v1.bench_pb2 import Answer, Question

JOBS = 30
JOB_S = 1.0

Team = Sequence[tuple[float, float]]
"""The weight and the cost of each agent."""

TEAMS: dict[str, Team] = {
    "competitive": [(1, 10), (1, 10), (1, 10)],
    "competitive with unequal costs": [(1, 10), (1, 11), (1, 12)],
    "hybrid": [(0.5, 10), (0.5, 10), (0.5, 10)],
    "one of each": [(0, 12), (1, 10), (0.5, 10)],
}


class Courier(Agent):
    def __init__(self, weight: float, cost: float) -> None:
        self._cost = cost
        self.policy("deliver").weight = weight

    @hybrid(Question, Answer, weight=0.5)
    async def deliver(self, job: Question, ctx: Context) -> Answer:
        await asyncio.sleep(JOB_S)
        return Answer()

    @deliver.cost
    def cost(self, job: Question) -> float:
        return self._cost


def relative_duration(team: Team, buyers: int, seed: int) -> float:
    """Return the duration of the burst, divided by the duration of an even split."""

    async def scenario(sim: Simulation) -> float:
        for number, (weight, cost) in enumerate(team):
            await sim.node(f"depot{number}", agents={f"courier{number}": Courier(weight, cost)})
        desks = [await sim.node(f"desk{number}") for number in range(buyers)]
        started_s = sim.now()
        jobs = (desks[job % buyers].delegate(Question(), Answer, deadline_s=60, patience_s=inf) for job in range(JOBS))
        await asyncio.gather(*jobs)
        return sim.now() - started_s

    return Simulation(seed).run(scenario) / (JOBS * JOB_S / len(team))

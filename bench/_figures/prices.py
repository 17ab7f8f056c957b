"""Simulated markets in which competitive agents bid for one job after the other.

Each figure is a ratio, and leaves out the first `WARM_UP` jobs:

* The buyer's bill is divided by the bill of a second-price auction with true costs.
* The winners' costs are divided by the costs of the cheapest agents.
* The agents' profit is divided by the sum of what each agent would have earned against the others' actual bids, with
  its best fixed markup in hindsight.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import accumulate
from math import sin
from random import Random
from statistics import fmean
from typing import NamedTuple

from agentbus import Agent, Context, competitive
from agentbus.negotiation import Terms
from agentbus.policies import Past, Strategy
from agentbus.testing import Simulation
from examples.bench.v1.bench_pb2 import Answer, Question

WARM_UP = 100

Costs = Callable[[Random, int], Sequence[float]]
"""Returns each agent's cost of the job with a given number."""


def constant(*costs: float) -> Costs:
    return lambda rng, job: costs


def uniform(*ranges: tuple[float, float]) -> Costs:
    return lambda rng, job: [rng.uniform(low, high) for low, high in ranges]


def _taxis(rng: Random, job: int) -> list[float]:
    place = rng.uniform(0, 10)
    return [2 + abs(place - stand) for stand in (0, 5, 10)]


def _sizes(rng: Random, job: int) -> list[float]:
    size = rng.lognormvariate(0, 1)
    return [size * rate for rate in (10, 13, 20)]


VARYING: dict[str, Costs] = {
    "two costs from 5 to 15": uniform(*[(5, 15)] * 2),
    "four costs from 5 to 15": uniform(*[(5, 15)] * 4),
    "eight costs from 5 to 15": uniform(*[(5, 15)] * 8),
    "costs from 8 to 12 and from 15 to 25": uniform((8, 12), (15, 25)),
    "three taxis along a road": _taxis,
    "three rates for jobs of any size": _sizes,
}
MARKETS: dict[str, Costs] = {
    "three equal costs": constant(10, 10, 10),
    "costs of 10 and 12": constant(10, 12),
    "costs of 10 and 25": constant(10, 25),
    **VARYING,
    "costs that swap every 250 jobs": lambda rng, job: (10, 20) if job // 250 % 2 else (20, 10),
    "two costs in opposite cycles": lambda rng, job: (10 + 5 * sin(job / 30), 10 - 5 * sin(job / 30)),
    "three drifting costs": lambda rng, job: [15 + 5 * sin(job / 60 + 2 * agent) for agent in range(3)],
}


def step_rule(cost: float, terms: Terms, history: Sequence[Past], /) -> float:
    """A form of zero-intelligence-plus (D. Cliff, HPL-97-91). A win raises the markup, and a near miss lowers it."""
    markup = 0.1
    for past in history:
        if past.won:
            markup = 1.05 * max(markup, 0.01)
        elif past.price > past.cost:
            target = 0.8 * (min(past.price, past.bid) / past.cost - 1)
            markup = (markup + target) / 2
    return cost * (1 + markup)


class Auction(NamedTuple):
    """Each agent's cost and bid for one job, and the index of the winner."""

    costs: Sequence[float]
    bids: Sequence[float]
    winner: int


class Score(NamedTuple):
    bill: float
    costs: float
    profit: float


class Seller(Agent):
    """Bids for a job that costs `next_cost`, and remembers its bid."""

    def __init__(self, strategy: Strategy) -> None:
        self.next_cost = 0.0
        self.last_bid = 0.0
        self._strategy = strategy
        self.policy("work").strategy = self._bid

    def _bid(self, cost: float, terms: Terms, history: Sequence[Past], /) -> float:
        self.last_bid = self._strategy(cost, terms, history)
        return self.last_bid

    @competitive(Question, Answer)
    async def work(self, job: Question, ctx: Context) -> Answer:
        return Answer()

    @work.cost
    def cost(self, job: Question) -> float:
        return self.next_cost


def simulate(costs: Costs, strategy: Strategy, jobs: int, seed: int) -> list[Auction]:
    rng = Random(seed)
    table = [costs(rng, job) for job in range(jobs)]
    sellers = [Seller(strategy) for _ in table[0]]
    names = [f"seller{number}" for number in range(len(sellers))]
    auctions: list[Auction] = []

    async def scenario(sim: Simulation) -> None:
        await sim.node("sellers", agents=dict(zip(names, sellers, strict=True)))
        buyer = await sim.node("buyer")
        for row in table:
            for seller, cost in zip(sellers, row, strict=True):
                seller.next_cost = cost
            deal = await buyer.negotiate(Question(), Answer)
            auctions.append(Auction(row, [seller.last_bid for seller in sellers], names.index(deal.winners[0].agent)))

    Simulation(seed).run(scenario)
    return auctions


def hindsight_profit(auctions: Sequence[Auction], agent: int) -> float:
    """Return the profit of the agent's best fixed markup. That markup just wins one of the jobs."""
    chances: list[tuple[float, float]] = []
    for costs, bids, _ in auctions:
        rival = min(bid for other, bid in enumerate(bids) if other != agent)
        chances.append((rival / costs[agent] - 1, costs[agent]))
    chances.sort(reverse=True)
    volumes = accumulate(cost for _, cost in chances)
    return max(0.0, *(markup * volume for (markup, _), volume in zip(chances, volumes, strict=True)))


def score(auctions: Sequence[Auction]) -> Score:
    bill = sum(each.bids[each.winner] for each in auctions)
    costs = sum(each.costs[each.winner] for each in auctions)
    possible = sum(hindsight_profit(auctions, agent) for agent in range(len(auctions[0].costs)))
    return Score(
        bill=bill / sum(sorted(each.costs)[1] for each in auctions),
        costs=costs / sum(min(each.costs) for each in auctions),
        profit=(bill - costs) / possible if possible else 1.0,
    )


def mean_score(costs: Costs, strategy: Strategy, jobs: int, seeds: int) -> Score:
    scores = [score(simulate(costs, strategy, jobs, seed)[WARM_UP:]) for seed in range(seeds)]
    return Score(*map(fmean, zip(*scores, strict=True)))

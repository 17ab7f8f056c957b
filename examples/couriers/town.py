"""Generates the town's couriers, their costs and each day's jobs from a seed.

The town is a square with sides of ten kilometres. A courier rides from its depot to the sender, to the receiver, and
back, so a job's cost does not depend on earlier jobs. No courier does more than `LIMIT` jobs a day. The best plan is
therefore an assignment, which `optimum` finds exactly. Money is in whole cents.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import hypot
from random import Random

from .v1.couriers_pb2 import Delivery

JOBS = 40
LIMIT = 8
"""The maximum number of jobs per courier and day."""
SIDE_KM = 10.0
NAMES = ("anna", "bert", "cleo", "dora", "emil", "fred", "gina", "hugo")
MARKUPS = (0.1, 0.25, 0.4, 0.55, 0.7, 0.85, 1.0, 1.15)
"""The markup of each courier when it competes, as a share of its cost."""
RATES = (45, 75)
"""The range of rates, in cents per kilometre."""
VALUES = (600, 2000)
"""The least and the greatest value of a job for its sender, in cents."""

Point = tuple[float, float]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rider:
    """A courier's depot and costs. `rate` is in cents per kilometre, and `markup` is a share of the cost."""

    name: str
    depot: Point
    rate: int
    markup: float

    def cost(self, job: Delivery) -> int:
        """Return the cost of the round trip for one job, in cents."""
        start, end = (job.from_x, job.from_y), (job.to_x, job.to_y)
        return round((_km(self.depot, start) + _km(start, end) + _km(end, self.depot)) * self.rate)


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """A job, and the highest price that its sender pays, in cents."""

    job: Delivery
    value: int


def riders(seed: int) -> tuple[Rider, ...]:
    """The eight couriers of a town."""
    rng = Random(f"couriers {seed}")
    return tuple(
        Rider(name=name, depot=_anywhere(rng), rate=rng.randint(*RATES), markup=markup)
        for name, markup in zip(NAMES, MARKUPS, strict=True)
    )


def orders(seed: int, day: int) -> tuple[Order, ...]:
    """Return the forty jobs of one day, in order of arrival."""
    rng = Random(f"jobs {seed} {day}")
    found: list[Order] = []
    for number in range(1, JOBS + 1):
        (from_x, from_y), (to_x, to_y) = _anywhere(rng), _anywhere(rng)
        job = Delivery(number=number, from_x=from_x, from_y=from_y, to_x=to_x, to_y=to_y)
        found.append(Order(job=job, value=rng.randint(*VALUES)))
    return tuple(found)


def costs(riders: Sequence[Rider], orders: Sequence[Order]) -> list[list[int]]:
    """The cost of each job for each courier: a row for each job."""
    return [[rider.cost(order.job) for rider in riders] for order in orders]


def _anywhere(rng: Random) -> Point:
    return rng.uniform(0.0, SIDE_KM), rng.uniform(0.0, SIDE_KM)


def _km(here: Point, there: Point) -> float:
    return hypot(here[0] - there[0], here[1] - there[1])

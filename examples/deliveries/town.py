"""The depot and the orders.

Distances and times are whole tenths, as in the published solutions of Solomon's instances. A van drives one unit of
distance per unit of time.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass

TENTHS = 10
DEPOT = 0


@dataclass(frozen=True)
class Place:
    """The depot or an order. A van must arrive between `opens` and `closes`, and then loads for the time `service`."""

    x: float
    y: float
    opens: int
    closes: int
    weight: int = 0
    service: int = 0


@dataclass(frozen=True)
class Town:
    """Place 0 is the depot, and its time window is the working day. An order is known by the number of its place."""

    places: list[Place]
    distance: list[list[int]]
    vans: int
    capacity: int

    @property
    def orders(self) -> range:
        return range(1, len(self.places))

    @property
    def noon(self) -> int:
        return (self.places[DEPOT].opens + self.places[DEPOT].closes) // 2


def generate(seed: int, orders: int) -> Town:
    """Return a town of 100 by 100 units, whose working day lasts 960 units."""
    rng = random.Random(seed)
    places = [Place(50, 50, 0, 9600)]
    for _ in range(orders):
        x, y, opens = rng.uniform(0, 100), rng.uniform(0, 100), rng.randrange(500, 6000)
        places.append(Place(x, y, opens, opens + rng.randrange(1500, 3000), rng.randint(5, 30), 100))
    return Town(places, straight_lines(places), vans=3 + orders // 15, capacity=500)


def straight_lines(places: list[Place]) -> list[list[int]]:
    return [[int(TENTHS * math.dist((a.x, a.y), (b.x, b.y))) for b in places] for a in places]


def calls(town: Town, seed: int) -> dict[int, int]:
    """Choose a fifth of the orders, and return the time at which each is called in, before its window opens."""
    rng, morning = random.Random(seed), town.places[DEPOT].opens
    candidates = [order for order in town.orders if town.places[order].opens > morning]
    chosen = rng.sample(candidates, min(len(candidates), len(town.orders) // 5))
    return {order: rng.randrange(morning, town.places[order].opens) for order in chosen}

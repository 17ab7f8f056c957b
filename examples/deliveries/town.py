"""The depot and the orders, from a seed or from a VRPLIB file.

Distances and times are whole tenths, as in the published solutions of Solomon's instances. A van drives one unit of
distance per unit of time.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from examples.experiments import ExampleError, require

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
    distance = [[int(TENTHS * math.dist((a.x, a.y), (b.x, b.y))) for b in places] for a in places]
    return Town(places, distance, vans=3 + orders // 15, capacity=500)


def calls(town: Town, seed: int) -> dict[int, int]:
    """Choose a fifth of the orders, and return the time at which each is called in, before its window opens."""
    rng, morning = random.Random(seed), town.places[DEPOT].opens
    candidates = [order for order in town.orders if town.places[order].opens > morning]
    chosen = rng.sample(candidates, min(len(candidates), len(town.orders) // 5))
    return {order: rng.randrange(morning, town.places[order].opens) for order in chosen}


def read(path: Path) -> Town:
    """Read a VRPLIB instance with time windows."""
    vrplib = require("vrplib", "routing")
    try:
        return _from_instance(vrplib.read_instance(path))
    except (ArithmeticError, LookupError, RuntimeError, TypeError, ValueError) as error:
        remedy = "Use a VRPLIB instance with time windows, such as Solomon's RC208."
        raise ExampleError(f"{path} is not a usable instance: {str(error).rstrip('.')}. {remedy}") from error


def _from_instance(instance: dict[str, Any]) -> Town:
    missing = [name.upper() for name in ("node_coord", "demand", "capacity", "time_window") if name not in instance]
    if missing:
        raise ValueError(f"it has no {', '.join(missing)}")
    if list(instance.get("depot", [DEPOT])) != [DEPOT]:
        raise ValueError("its first node must be its only depot")
    size, service = len(instance["node_coord"]), instance.get("service_time", 0)
    services: Any = [0, *[service] * (size - 1)] if isinstance(service, int | float) else service
    columns = (instance["node_coord"], instance["time_window"], instance["demand"], services, instance["edge_weight"])
    if size < 2 or any(len(column) != size for column in columns):
        raise ValueError("each section needs one line for the depot and one for each order")
    places = [
        Place(float(x), float(y), round(TENTHS * opens), round(TENTHS * closes), math.ceil(load), round(TENTHS * time))
        for (x, y), (opens, closes), load, time, _ in zip(*columns, strict=True)
    ]
    for node, place in enumerate(places, 1):
        if min(place.opens, place.closes - place.opens, place.weight, place.service) < 0:
            raise ValueError(f"node {node} has a negative value, or a time window that closes before it opens")
    distance = [[int(TENTHS * value) for value in row] for row in instance["edge_weight"].tolist()]
    town = Town(places, distance, int(instance.get("vehicles", size - 1)), int(instance["capacity"]))
    if min(town.vans, town.capacity) < 1:
        raise ValueError("VEHICLES and CAPACITY must be at least 1")
    return town

"""The search area. Its cells are numbered row by row, and a track is the list of cells that a drone has searched."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Iterable, Sequence

SIDE = 32
CELLS = range(SIDE * SIDE)
DETECTION = 0.7
"""The probability that one look at the right cell finds the person."""


def probability_map(seed: int) -> list[float]:
    """Return the probability that the person is in each cell. Three places are more likely than the rest."""
    rng = random.Random(seed)
    places = [(rng.uniform(4, SIDE - 4), rng.uniform(4, SIDE - 4)) for _ in range(3)]
    weights = [0.01 + sum(math.exp(-(math.dist(divmod(cell, SIDE), at) ** 2) / 32) for at in places) for cell in CELLS]
    total = sum(weights)
    return [weight / total for weight in weights]


def remaining(prior: Sequence[float], tracks: Iterable[Sequence[int]]) -> list[float]:
    """Return, for each cell, the probability that the person is there and that every look has missed."""
    left = list(prior)
    for cell, looks in Counter(cell for track in tracks for cell in track).items():
        left[cell] *= (1 - DETECTION) ** looks
    return left


def chance_found(prior: Sequence[float], tracks: Iterable[Sequence[int]]) -> float:
    """Return the probability that the drones have found the person."""
    return 1 - sum(remaining(prior, tracks))


def distance(start: int, end: int) -> int:
    """Return the number of steps between two cells."""
    return abs(start // SIDE - end // SIDE) + abs(start % SIDE - end % SIDE)


def towards(start: int, goal: int) -> int:
    """Return the next cell on the way to a goal."""
    rows, columns = goal // SIDE - start // SIDE, goal % SIDE - start % SIDE
    if abs(rows) > abs(columns):
        return start + (SIDE if rows > 0 else -SIDE)
    return start + (columns > 0) - (columns < 0)

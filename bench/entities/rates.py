"""Compares the speed of entities with a reference. Both run on their own servers, and take turns in short rounds.

A round adds one to half of the keys, and lasts from the first publish or call to the last commit. The first two rounds
therefore measure the first use of the keys. A ratio is the median of the ratios of neighboring rounds.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from statistics import median

from ..failover.figure import Figure, alternating, compared
from .baseline import baseline
from .contender import Contender
from .counter import entities
from .restate_server import restate

_REQUESTS = 100


async def _race(sides: Mapping[str, Contender], keys: int, rounds: int, at_least: float | None) -> list[Figure]:
    first, later = ({name: list[float]() for name in sides} for _ in range(2))
    added = {name: Counter[int]() for name in sides}
    for number, name in alternating([*sides], 2 + rounds):
        half, started_s = range(number % 2, keys, 2), time.perf_counter()
        await sides[name].add_all(half)
        (first if number < 2 else later)[name].append(round(len(half) / (time.perf_counter() - started_s)))
        added[name].update(half)
    wrong = [await side.read(key) != added[name][key] for name, side in sides.items() for key in range(0, keys, 97)]
    return [
        *compared("first use of the keys", "events/s", first),
        *compared(f"{keys:,} known keys", "events/s", later, at_least=at_least),
        Figure(f"wrong counts in a sample of {len(wrong)}", sum(wrong), at_most=0),
    ]


async def against_baseline(folder: Path, *, servers: int, batched: bool, keys: int, rounds: int) -> list[Figure]:
    async with (
        entities(folder, servers=servers, batched=batched) as ours,
        baseline(folder, servers=servers, batched=batched) as theirs,
    ):
        return await _race({"entities": ours, "nats-py": theirs}, keys, rounds, at_least=2)


async def against_restate(folder: Path, *, installed: Path, keys: int, rounds: int) -> list[Figure]:
    async with restate(folder, installed) as theirs, entities(folder) as ours:
        return await _race({"entities": ours, "Restate": theirs}, keys, rounds, at_least=3)


async def with_identities(folder: Path, *, keys: int, rounds: int) -> list[Figure]:
    async with entities(folder, servers=3, identities=True) as signed, entities(folder, servers=3) as plain:
        return await _race({"with identities": signed, "without identities": plain}, keys, rounds, at_least=None)


async def request_time(folder: Path, *, installed: Path, rounds: int) -> list[Figure]:
    """Send one request at a time, each of which changes the state of a known key."""
    async with restate(folder, installed) as theirs, entities(folder) as ours:
        sides = {"entities": ours, "Restate": theirs}
        medians = {name: list[float]() for name in sides}
        wrong = 0
        for number, name in alternating([*sides], 1 + rounds):
            times_ms: list[float] = []
            for key in range(_REQUESTS):
                started_s = time.perf_counter()
                wrong += await sides[name].add(key) != number + 1
                times_ms.append(1000 * (time.perf_counter() - started_s))
            if number:
                medians[name].append(median(times_ms))
    return [
        *compared("median time of a request", "ms", medians, at_most=1.05),
        Figure("wrong replies", wrong, at_most=0),
    ]

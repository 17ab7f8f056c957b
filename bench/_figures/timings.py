"""The elapsed time and the CPU time of other processes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple


class Timing(NamedTuple):
    elapsed_s: float
    cpu_s: float


def cpu_of(*pids: int) -> float:
    threads = [thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()]
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


async def medians(sides: Sequence[Callable[[], Awaitable[Timing]]], rounds: int) -> list[Timing]:
    """Return the median timing of each side. The sides alternate, after one round to warm up."""
    timings = [[await side() for side in sides] for _ in range(1 + rounds)][1:]
    return [
        Timing(median(each.elapsed_s for each in side), median(each.cpu_s for each in side))
        for side in zip(*timings, strict=True)
    ]

"""Evaluate the recorded samples, and compare the figures with their targets. This module does no I/O."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """What the riders had paid, or what the till had booked, at a time of the monotonic clock."""

    source: str
    at_s: float
    rides: int
    cents: int
    failed: int = 0
    riding: bool = False


@dataclass(frozen=True, slots=True)
class Figure:
    """A measured value. A figure without limits is only reported."""

    name: str
    value: float
    at_least: float = -math.inf
    at_most: float = math.inf

    @property
    def met(self) -> bool:
        return self.at_least <= self.value <= self.at_most

    def __str__(self) -> str:
        limits = {"at least": self.at_least, "at most": self.at_most}
        target = " and ".join(f"{words} {limit:g}" for words, limit in limits.items() if math.isfinite(limit))
        verdict = f"  {'met' if self.met else 'MISSED'}: {target}" if target else ""
        return f"{self.name:72}{round(self.value, 1):8g}{verdict}"


def read_samples(text: str, source: str) -> list[Sample]:
    """Return the samples of one source. A last line that is still being written is left out."""
    samples = (Sample(**json.loads(line)) for line in text.split("\n")[:-1])
    return [sample for sample in samples if sample.source == source]


def longest_pause_s(samples: Iterable[Sample], start_s: float, end_s: float) -> float:
    """Return the longest time in a period in which the count of rides reached no new maximum."""
    progress, highest = [start_s], 0
    for sample in samples:
        if sample.rides > highest and start_s < sample.at_s < end_s:
            progress.append(sample.at_s)
        highest = max(highest, sample.rides)
    return max(later - earlier for earlier, later in pairwise([*progress, end_s]))


def till_figures(paid: Sample, booked: Sample) -> Sequence[Figure]:
    """Compare the final counts of the riders and the till."""
    return (
        Figure("rides paid so far", paid.rides, at_least=1),
        Figure("orders failed so far", paid.failed),
        Figure("difference between the till and the riders, rides", abs(booked.rides - paid.rides), at_most=0),
        Figure("difference between the till and the riders, cents", abs(booked.cents - paid.cents), at_most=0),
    )


def show(title: str | None, figures: Iterable[Figure]) -> bool:
    """Print each figure as soon as it is measured, and return whether all targets are met."""
    print(f"\n{title}", flush=True)
    met = True
    for figure in figures:
        print(f"  {figure}", flush=True)
        met &= figure.met
    return met

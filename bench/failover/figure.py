"""A measurement and its limits, and the comparison of two sides that take turns."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median


@dataclass(frozen=True, slots=True)
class Figure:
    """A value, which is infinite if the awaited event never happened. A figure without limits is only reported."""

    title: str
    value: float
    unit: str = ""
    at_most: float | None = None
    at_least: float | None = None

    @property
    def met(self) -> bool:
        too_high = self.at_most is not None and self.value > self.at_most
        return not too_high and (self.at_least is None or self.value >= self.at_least)

    def __str__(self) -> str:
        bounds = (("at least", self.at_least), ("at most", self.at_most))
        limits = " and ".join(f"{words} {self._format(limit)}" for words, limit in bounds if limit is not None)
        verdict = f" ({limits}: {'met' if self.met else 'MISSED'})" if limits else ""
        return f"{self.title}: {self._format(self.value)}{verdict}"

    def _format(self, value: float) -> str:
        return "never" if math.isinf(value) else f"{round(value, 2):,.12g} {self.unit}".strip()


def alternating(names: Sequence[str], rounds: int) -> Iterator[tuple[int, str]]:
    """Yield each round with each name, in an order that reverses after each round."""
    return ((number, name) for number in range(rounds) for name in (names[::-1] if number % 2 else names))


def compared(title: str, unit: str, values: Mapping[str, Sequence[float]], **limit: float | None) -> Iterator[Figure]:
    """Yield the medians of two series, and the ratio of the first series to the second."""
    ratios = [ours / theirs for ours, theirs in zip(*values.values(), strict=True)]
    yield from (Figure(f"{title}, {name}", median(series), unit) for name, series in values.items())
    yield Figure(f"{title}, ratio (rounds: {min(ratios):.2f} to {max(ratios):.2f})", median(ratios), "", **limit)

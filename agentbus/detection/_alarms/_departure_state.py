"""Measure how far a stream is from its normal mean during one departure. This module does no I/O."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from statistics import fmean

from ._noise import TINY
from ._records import MeanRecord

BLOCK = 8
"""The number of records that are averaged. Two such blocks in a row must show a new severity."""
STEP = 2.5
"""The factor by which the severity must change, because each step upwards may page somebody."""
LEAST_RISE, DEEPEST_FALL = 3.0, 0.02
"""The limits of a ratio."""


@dataclass(slots=True)
class Departure:
    """A time away from the normal range. The `DepartureDetector` changes it.

    Attributes:
        level, ratio: The recent mean, and its ratio to the nearest normal mean.
        follows_days: Without an earlier week, whether the stream was like its earlier days when it departed.
        has_outcomes: Whether each reading belongs to a request. A few of them say little about the severity.
        mean: The mean of all records, up to the last one that left no doubt.
        severity: The ratio minus 1, or 1 minus its inverse. It changes only in large steps.
        is_scheduled: Whether earlier days had the same departure.
        is_confirmed: Whether this process has seen it. Otherwise, it is only known from an incident.
        doubt: The evidence that the stream is back.
        age_s, records: The duration and the number of records, without the times that give no evidence.
        total, expected: The sums of the observed and of the expected means of those records.
    """

    is_rise: bool
    level: float
    ratio: float
    follows_days: bool
    has_outcomes: bool
    mean: float = 0.0
    severity: float = 0.0
    is_scheduled: bool = False
    is_confirmed: bool = True
    doubt: float = 0.0
    age_s: float = 0.0
    records: int = 0
    total: float = 0.0
    expected: float = 0.0
    _rated_level: float = 0.0  # the level from which the severity was computed
    _group: list[tuple[MeanRecord, float]] = field(default_factory=list[tuple[MeanRecord, float]])  # with their ratios
    _levels: deque[float] = field(default_factory=lambda: deque[float](maxlen=2 * BLOCK))
    _ratios: deque[float] = field(default_factory=lambda: deque[float](maxlen=2 * BLOCK))

    @property
    def signed_level(self) -> float:
        return self.level if self.is_rise else -max(self.level, TINY)

    @property
    def has_lasted(self) -> bool:
        return self.records > BLOCK // 2

    def start(self, ratio: float) -> None:
        self.ratio = ratio
        self.mean = self.level
        self._rate()

    def add(self, record: MeanRecord, ratio: float, expected: float) -> None:
        """Add a record, with its ratio to the nearest normal mean, and with the typical mean."""
        self.records += 1
        self.total += record.mean
        self.expected += expected
        if not self.doubt and self.records >= BLOCK:
            self.mean = self.total / self.records
        self._group.append((record, ratio))
        if self.has_outcomes and sum(each.readings for each, _ in self._group) < BLOCK:
            return
        self._levels.append(fmean(each.mean for each, _ in self._group))
        self._ratios.append(fmean(each for _, each in self._group))
        self._group.clear()
        if self.doubt or len(self._levels) < BLOCK:
            return
        levels, ratios = list(self._levels), list(self._ratios)
        self.level = fmean(levels[-BLOCK:])
        self.ratio = fmean(ratios[-BLOCK:])
        if len(levels) < 2 * BLOCK:
            return
        # The daily cycle changes the level, and the noise of the normal mean changes the ratio. A step changes both.
        steps = [self._severity(each) / self.severity for each in (fmean(ratios[:BLOCK]), self.ratio)]
        has_moved = not self._rated_level / 2 <= self.level <= 2 * self._rated_level
        if has_moved and (min(steps) > STEP or max(steps) < 1 / STEP):
            self._rate()

    def _rate(self) -> None:
        self.severity = self._severity(self.ratio)
        self._rated_level = self.level

    def _severity(self, ratio: float) -> float:
        return max(ratio, LEAST_RISE) - 1 if self.is_rise else 1 - 1 / min(max(ratio, DEEPEST_FALL), 1 / LEAST_RISE)

"""Weigh a record as evidence for one level against another. This module does no I/O.

The variance of a mean of n readings at the level m is modelled as ``(unit * m + dispersion * m * m) / n``. The first
term suits counts and failures, and the second term suits durations. The evidence is the logarithm of the ratio of the
quasi-likelihoods (R. Wedderburn, Biometrika 61, 1974), which needs no other knowledge of the distribution.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import log, log1p, sqrt

from ._records import MeanRecord

RECENT, LONG = 32, 1000
"""The numbers of records from which the two estimates of the dispersion are learned. The larger estimate counts."""
MAX_READINGS = 30
"""The mean of more readings is not more precise, because the level itself fluctuates."""
LEAST_DISPERSION = 0.002
MAX_SKEW = 0.4
"""The greatest distance that is assumed between the logarithm of the mean and the mean of the logarithms."""
TINY = 1e-100
"""Smaller levels count as this level, so that their ratios and squares exist."""


@dataclass(slots=True)
class NoiseModel:
    """The noise of one stream.

    Attributes:
        unit: The smallest step of the sum of a record, up to 1. It is close to 0 unless the stream counts something.
        recent, long: The estimates of the dispersion.
        samples: The total weight of the records from which they were learned.
    """

    unit: float = 1.0
    recent: float = 0.0
    long: float = 0.0
    samples: float = 0.0

    @property
    def dispersion(self) -> float:
        return max(self.recent, self.long, LEAST_DISPERSION)

    def is_noisy(self, level: float) -> bool:
        return self.dispersion > 0.15 or self.unit > level / 2

    def note_step(self, previous: MeanRecord, record: MeanRecord) -> None:
        totals = [each.mean * each.readings for each in (previous, record)]
        for step in (totals[1], abs(totals[1] - totals[0])):
            if max(TINY, 1e-9 * totals[1]) < step < self.unit:
                self.unit = step

    def learn(self, before: float, record: MeanRecord, after: float, level: float) -> None:
        """Learn from a normal record and its neighbors. At a step, the product of the two distances is 0."""
        if level <= TINY:
            return
        variance = (record.mean - before) / level * ((record.mean - after) / level)
        sample = (variance - self.unit / level / record.readings) * min(record.readings, MAX_READINGS)
        # Rare events say little about the dispersion, because their own randomness is much larger.
        weight = (level / (level + self.unit / record.readings)) ** 2
        self.samples += weight
        limit = 25 * (self.dispersion + self.unit / level) + (RECENT if self.samples < RECENT else 0)
        sample = min(max(sample, -self.dispersion - self.unit / level), limit)
        self.recent = max(-1.0, self.recent + weight * (sample - self.recent) / min(max(self.samples, 8), RECENT))
        self.long = max(-1.0, self.long + weight * (sample - self.long) / min(max(self.samples, 8), LONG))

    def error(self, level: float, readings: float) -> float:
        """Return the standard error of a mean of this many readings."""
        return sqrt(level / readings) * sqrt(self.unit + self.dispersion * level)

    def evidence(self, record: MeanRecord, level: float, other: float) -> float:
        """Return how strongly a record favors `level` over `other`, in nats."""
        level, other = max(level, TINY), max(other, TINY)
        unit, dispersion = self.unit / record.readings, self.dispersion / min(record.readings, MAX_READINGS)
        # This is the integral of (mean - m) / (unit * m + dispersion * m * m) from `other` to `level`.
        by_mean = (log1p(unit / (dispersion * other)) - log1p(unit / (dispersion * level))) / unit
        return record.mean * by_mean - (log(unit + dispersion * level) - log(unit + dispersion * other)) / dispersion

    def log_evidence(self, record: MeanRecord, level: float, other: float) -> float:
        """Return the same as `evidence`, if the record has a log-normal distribution."""
        variance = log1p(self.dispersion / min(record.readings, MAX_READINGS))
        mean, level, other = (log(max(each, TINY)) for each in (record.mean, level, other))
        return (mean + min(variance / 2, MAX_SKEW) - (level + other) / 2) * (level - other) / variance

"""Keep extreme readings out of the first normal mean of a stream. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median_low

from ._records import MeanRecord

INFINITE = 1e100
"""A greater mean includes an infinite reading."""
OUTLIERS, OUTLIER_FACTOR = 2, 4.0
"""This many records can be outliers, if they exceed all other records by this factor."""


def without_outliers(records: Sequence[MeanRecord]) -> list[MeanRecord]:
    """Replace each outlier with the median. In a stream that is mostly 0, every finite event counts."""
    means = sorted(each.mean for each in records if each.mean < INFINITE)
    if len(means) <= OUTLIERS:
        return list(records)
    usual = median_low(means)
    limit = OUTLIER_FACTOR * means[-1 - OUTLIERS] if usual > 0 else means[-1]
    return [each if each.mean <= limit else each._replace(mean=usual) for each in records]

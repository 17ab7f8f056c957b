"""Turn readings at any rate into records at a bounded rate. This module does no I/O.

A periodic reading, such as an average for each minute, is a record by itself. The readings of single requests come at
random times, or are too noisy to mean anything alone, so they are combined into one record every few seconds.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

BATCH_S = 5.0
FASTEST_S = 0.1
"""Periodic readings are at least this far apart."""
NOISY_S = 20.0
"""Noisy readings are combined if they are closer together than this, even if they are periodic."""
MEMORY = 32
"""The approximate number of readings that decide whether a stream is periodic."""


class MeanRecord(NamedTuple):
    """The mean of some readings, and the time of the last of them."""

    timestamp_s: float
    mean: float
    readings: int


class RecordBatcher:
    """Combines the readings of one stream.

    Attributes:
        regularity: The share of the recent readings that came at the same interval as the reading before.
        is_noisy: Whether single readings say little about the level. The stream sets it.
    """

    def __init__(self) -> None:
        self.regularity = 1.0
        self.is_noisy = False
        self._seen = 0
        self._timestamp_s = 0.0  # of the last reading
        self._interval_s = 0.0  # before the last reading
        self._closed_s = -inf  # the time of the last record
        self._total = 0.0
        self._readings = 0

    @property
    def is_periodic(self) -> bool:
        return self.is_regular and not self.is_noisy

    @property
    def is_regular(self) -> bool:
        return self.regularity > 0.55

    def inherit(self, regularity: float) -> None:
        if self._seen < MEMORY:
            self.regularity = regularity
            self._seen = MEMORY

    def add(self, timestamp_s: float, value: float) -> MeanRecord | None:
        """Add a reading, and return the record that it completes."""
        interval_s = abs(timestamp_s - self._timestamp_s)
        self._seen += 1
        if self._seen > 2:
            is_regular = interval_s >= FASTEST_S and abs(interval_s - self._interval_s) < 0.2 * interval_s
            self.regularity += (is_regular - self.regularity) / min(self._seen, MEMORY)
        self._timestamp_s = timestamp_s
        self._interval_s = interval_s
        self._total += value
        self._readings += 1
        if abs(timestamp_s - self._closed_s) < BATCH_S and not self.is_periodic:
            return None
        record = MeanRecord(timestamp_s, self._total / self._readings, self._readings)
        self._closed_s = timestamp_s
        self._total = 0.0
        self._readings = 0
        return record

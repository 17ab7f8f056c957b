"""Latency histograms based on HdrHistogram, and per-second counters.

Values are whole microseconds from 1 us to one hour, with three significant digits. See http://hdrhistogram.org.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from hdrh.histogram import HdrHistogram  # pyright: ignore[reportMissingTypeStubs]

GREATEST_US = 3_600_000_000
DIGITS = 3
PERCENTILES = (50.0, 90.0, 99.0, 99.9, 99.99)
GATHERED = 4096


class Latencies:
    """A latency histogram. Adding is cheap, because values are buffered and recorded in batches."""

    def __init__(self) -> None:
        self._histogram: Any = HdrHistogram(1, GREATEST_US, DIGITS)
        self._gathered: list[float] = []

    def add(self, seconds: float) -> None:
        self._gathered.append(seconds)
        if len(self._gathered) >= GATHERED:
            self.settle()

    def settle(self) -> None:
        """Move the buffered values into the histogram."""
        gathered, self._gathered = self._gathered, []
        for value, count in Counter(int(seconds * 1e6) for seconds in gathered).items():
            self._histogram.record_value(min(max(1, value), GREATEST_US), count)

    def encoded(self) -> str:
        """Serialize the histogram for `merge` in another process."""
        self.settle()
        return self._histogram.encode().decode()

    def merge(self, encoded: str) -> None:
        """Add a histogram that `encoded` has serialized."""
        self.settle()
        self._histogram.decode_and_add(encoded.encode())

    @property
    def count(self) -> int:
        """The number of recorded values."""
        self.settle()
        return int(self._histogram.get_total_count())

    def at(self, percentile: float) -> float:
        """Return the latency at a percentile in seconds, or 0 if the histogram is empty."""
        return int(self._histogram.get_value_at_percentile(percentile)) / 1e6 if self.count else 0.0

    def summary(self) -> dict[str, float]:
        """Return the milliseconds at `PERCENTILES`, and the maximum."""
        percentiles_ms = {f"p{percentile:g}": round(self.at(percentile) * 1e3, 3) for percentile in PERCENTILES}
        return {**percentiles_ms, "max": round(self.at(100.0) * 1e3, 3)}

    def curve(self) -> list[tuple[float, float]]:
        """Return (percentile, milliseconds) points, up to the highest percentile that the sample size supports."""
        points: list[tuple[float, float]] = [(0.0, self.at(0.0) * 1e3)]
        left = 1.0
        while left * self.count >= 1 and len(points) < 60:
            points.append((100.0 * (1 - left * 0.75), self.at(100.0 * (1 - left * 0.75)) * 1e3))
            left /= 1.5
        return [*points, (100.0, self.at(100.0) * 1e3)]


class Seconds:
    """Counts occurrences for each second since a start time."""

    def __init__(self) -> None:
        self._counts: Counter[int] = Counter()

    def add(self, since_start_s: float, count: int) -> None:
        """Add `count` to the second that contains that time."""
        if count:
            self._counts[int(since_start_s)] += count

    def told(self) -> dict[str, int]:
        """Return the counts by second, for JSON output."""
        return {str(second): count for second, count in sorted(self._counts.items())}

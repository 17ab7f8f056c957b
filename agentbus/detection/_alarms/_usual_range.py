"""Detect that the level of a stream is far outside its usual range, even if it got there without a clear jump.

A level is the median of a block of records, so this also works for skewed values such as latencies.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

MIN_LEVELS, MAX_LEVELS = 10, 512
DELAY = 3
"""A level is learned this many blocks late, so that a ramp does not widen the range ahead of itself."""
MARGIN = 1.5
"""The distance from the range that counts as far, in widths of the range."""


@dataclass(slots=True)
class Excursion:
    """A time outside the range. It ends when the level is between `low` and `high` again."""

    low: float
    high: float
    record: int
    timestamp_s: float
    peak: float


class UsualRange:
    """The recent normal levels of one stream."""

    def __init__(self) -> None:
        self._levels: deque[float] = deque(maxlen=MAX_LEVELS)
        self._delayed: deque[float] = deque()

    def learn(self, level: float) -> None:
        self._delayed.append(level)
        if len(self._delayed) > DELAY:
            self._levels.append(self._delayed.popleft())

    def accept(self, level: float) -> None:
        """Count a level as normal at once."""
        self._levels.append(level)

    def excursion(self, levels: tuple[float, float], noise: float, record: int, timestamp_s: float) -> Excursion | None:
        """Start an excursion if the last two levels are both far above or far below the range."""
        if len(self._levels) < MIN_LEVELS:
            return None
        low, high = min(self._levels), max(self._levels)
        margin = max(MARGIN * (high - low), 3 * noise)
        if min(levels) <= high + margin and max(levels) >= low - margin:
            return None
        self._delayed.clear()
        return Excursion(low - margin / 3, high + margin / 3, record, timestamp_s, levels[1])

    def is_recovery(self, before: float, after: float) -> bool:
        """Return whether a jump leads back to the earlier range, from a level to which the stream had drifted."""
        earlier = list(self._levels)[: len(self._levels) // 2]
        if len(earlier) < MIN_LEVELS:
            return False
        low, high = min(earlier), max(earlier)
        distance = max(low - before, before - high)
        return distance > high - low and max(low - after, after - high) < distance / 10

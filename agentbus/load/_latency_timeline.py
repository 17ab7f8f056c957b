"""Per-second latencies for charts. They are accurate to 5%, and need little memory even for a long test."""

from __future__ import annotations

from collections import Counter, defaultdict
from math import ceil, inf, log
from statistics import median
from typing import NamedTuple

_STEP = log(1.05)
LEAST_S = 1e-6


class Moment(NamedTuple):
    """The results of the messages that were due in one interval.

    Attributes:
        begin_s, seconds: the start and the length of the interval.
        answered, failed: the successes and failures per second.
        middle_s, high_s: the p50 and p99 latencies, or 0 if no message succeeded.
    """

    begin_s: int
    seconds: int
    answered: float
    failed: float
    middle_s: float
    high_s: float


class LatencyTimeline:
    """Latencies, grouped by the second in which each message was due."""

    def __init__(self) -> None:
        self._seconds: defaultdict[int, Counter[int]] = defaultdict(Counter)
        self._failed: Counter[int] = Counter()

    def add(self, due_s: float, latency_s: float) -> None:
        """Record a success. `due_s` counts from the start of the test."""
        self._seconds[int(due_s)][int(log(max(latency_s, LEAST_S) / LEAST_S) / _STEP)] += 1

    def fail(self, due_s: float) -> None:
        """Record a failure."""
        self._failed[int(due_s)] += 1

    def moments(self, most: int = 300, *, until_s: float = inf) -> list[Moment]:
        """Return at most `most` intervals in order. `until_s` is the end of sending, which may shorten the last one."""
        if not (self._seconds or self._failed):
            return []
        last = max([*self._seconds, *self._failed])
        width = ceil((last + 1) / most)
        return [self._moment(begin, width, until_s) for begin in range(0, last + 1, width)]

    def quarters(self) -> tuple[float, float]:
        """Return the median latencies of the first and the last quarter of the test, in seconds."""
        moments = [moment.middle_s for moment in self.moments() if moment.middle_s]
        share = max(1, len(moments) // 4)
        return (median(moments[:share]), median(moments[-share:])) if moments else (0.0, 0.0)

    def _moment(self, begin: int, width: int, until_s: float) -> Moment:
        counts: Counter[int] = Counter()
        for second in range(begin, begin + width):
            counts.update(self._seconds.get(second, {}))
        failed = sum(self._failed[second] for second in range(begin, begin + width))
        middle, high = _at(counts, 0.5), _at(counts, 0.99)
        lasted_s = until_s - begin if 0 < until_s - begin < width else width
        return Moment(begin, width, counts.total() / lasted_s, failed / lasted_s, middle, high)


def _at(counts: Counter[int], share: float) -> float:
    """Return the latency at a quantile, as the midpoint of its bucket."""
    left = ceil(counts.total() * share)
    for step, count in sorted(counts.items()):
        left -= count
        if left <= 0:
            return LEAST_S * 1.05 ** (step + 0.5)
    return 0.0

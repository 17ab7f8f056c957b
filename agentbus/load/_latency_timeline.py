"""Latencies by the second, for a plot: to 5 %, in little memory whatever the length of the test."""

from __future__ import annotations

from collections import Counter, defaultdict
from math import ceil, inf, log
from statistics import median
from typing import NamedTuple

_STEP = log(1.05)
LEAST_S = 1e-6


class Moment(NamedTuple):
    """What became of the messages that were due in some seconds.

    Attributes:
        begin_s, seconds: which.
        answered, failed: how many a second.
        middle_s, high_s: the latencies at the percentiles 50 and 99; 0 if none was answered.
    """

    begin_s: int
    seconds: int
    answered: float
    failed: float
    middle_s: float
    high_s: float


class Timeline:
    """Latencies by the second in which a message was due."""

    def __init__(self) -> None:
        self._seconds: defaultdict[int, Counter[int]] = defaultdict(Counter)
        self._failed: Counter[int] = Counter()

    def add(self, due_s: float, latency_s: float) -> None:
        """An answer to the message that was due then, since the begin."""
        self._seconds[int(due_s)][int(log(max(latency_s, LEAST_S) / LEAST_S) / _STEP)] += 1

    def fail(self, due_s: float) -> None:
        """That message has failed."""
        self._failed[int(due_s)] += 1

    def moments(self, most: int = 300, *, until_s: float = inf) -> list[Moment]:
        """The seconds in their order, several together if there are more than `most`. `until_s`: the end of the
        sending, which may shorten the last of them."""
        if not (self._seconds or self._failed):
            return []
        last = max([*self._seconds, *self._failed])
        width = ceil((last + 1) / most)
        return [self._moment(begin, width, until_s) for begin in range(0, last + 1, width)]

    def quarters(self) -> tuple[float, float]:
        """The median latencies of the first and of the last quarter of the time, seconds."""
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
    """The latency at a percentile: the middle of its step."""
    left = ceil(counts.total() * share)
    for step, count in sorted(counts.items()):
        left -= count
        if left <= 0:
            return LEAST_S * 1.05 ** (step + 0.5)
    return 0.0

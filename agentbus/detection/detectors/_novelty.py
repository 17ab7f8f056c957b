"""A detector that reports when a stream reaches a state that is unlike all of its earlier states.

A range check misses an anomaly whose values are ordinary one by one, such as a flat line in a noisy stream. This
detector therefore describes the recent past as a point of five features, and stores the most distinct points. It raises
an alarm if the distance to the nearest stored point is much larger than usual. No step depends on the unit of the data.

References: the memory of prototypes follows G. Carpenter, S. Grossberg, "A massively parallel architecture for a
self-organizing neural pattern recognition machine", 1987. Comparing a distance with its own history follows S. Ahmad et
al., "Unsupervised real-time anomaly detection for streaming data", Neurocomputing 262, 2017.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import repeat
from math import dist, inf, isfinite, log, sqrt
from operator import itemgetter
from typing import NamedTuple

from ..._support._validation import count as whole_number
from ...errors import ConfigurationError
from ._univariate_base import UnivariateDetector

WARM_UP = 100
"""The number of records at the start that score 0."""
QUIET = 50
"""The number of records after an alarm that score 0, because one anomaly causes a run of large distances."""
CAPACITY = 128
"""The maximum number of stored points."""
DELAY = 24
"""A point is stored this many records late. Otherwise a slow anomaly would always be near its own previous point."""
DECAY = 20_000
"""The number of records after which a stored point counts as less distinct by the factor e."""
HISTORY = 2_000
"""The approximate number of records from which the usual distance is learned."""
MIN_DEVIATION = 0.03
"""The share of the range of the values that is added to the standard deviation, so that calm streams do not alarm."""
ALARM = 2.25
"""The z-score of a distance that scores 0.5."""
MAX_LEARNED = 4.0
"""The largest z-score that is learned in full, so that one anomaly does not hide the next."""
MAX_OUTSIDE = 4.0
"""A value is clipped to this many widths outside the range, so that one glitch does not inflate the range."""
GLITCHES = 3
"""The number of extreme values on each side of the warm-up's range that may be treated as glitches."""
HOURS = 24
FEATURES = 5

Point = tuple[float, ...]
_LEVEL: Callable[[Point], float] = itemgetter(1)
"""Returns the short moving average of a point, which is the feature by which the stored points are sorted."""


class Observation(NamedTuple):
    """A point, and its distance from the nearest stored point when it was scored."""

    distance: float
    point: Point


@dataclass(slots=True)
class Features:
    """Computes the point that describes the recent past of a stream."""

    previous: float = 0.0
    short_mean: float = 0.0
    long_mean: float = 0.0
    hourly_error: float = 0.0
    jitter: float = 0.0
    hourly_means: list[float] = field(default_factory=lambda: [0.0] * HOURS)
    hourly_counts: list[float] = field(default_factory=lambda: [0.0] * HOURS)

    def update(self, timestamp_s: float, x: float, count: int) -> Point:
        """Learn from the record with the number `count`, which starts at 1, and return the new point."""
        hour = int(timestamp_s // 3600) % HOURS
        error = x - self.hourly_means[hour]
        surprise = abs(error) if self.hourly_counts[hour] else 0.0
        step = abs(x - self.previous) if count > 1 else 0.0
        self.previous = x
        # Every moving average starts as a plain mean, so that the initial zero has no weight.
        self.hourly_counts[hour] += 1
        self.hourly_means[hour] += max(1 / self.hourly_counts[hour], 0.05) * error
        self.short_mean += max(1 / count, 2 / 13) * (x - self.short_mean)
        self.long_mean += max(1 / count, 2 / 73) * (x - self.long_mean)
        self.hourly_error += max(1 / count, 2 / 7) * (surprise - self.hourly_error)
        self.jitter += max(1 / count, 2 / 25) * (step - self.jitter)
        # The averages are scaled up, because they vary less than the value.
        return (x, 3 * self.short_mean, 4 * self.long_mean, 3 * self.hourly_error, 3 * self.jitter)

    def state(self) -> Sequence[float]:
        """Return the fields as a flat sequence."""
        averages = (self.previous, self.short_mean, self.long_mean, self.hourly_error, self.jitter)
        return (*averages, *self.hourly_means, *self.hourly_counts)

    @classmethod
    def from_state(cls, state: Sequence[float]) -> Features:
        """Load a result of `state`. Raises `ValueError` if it has the wrong length."""
        previous, short_mean, long_mean, hourly_error, jitter, *hourly = state
        means, counts = _rows(hourly, HOURS)
        return cls(previous, short_mean, long_mean, hourly_error, jitter, list(means), list(counts))


class PointMemory:
    """Stores the `CAPACITY` most distinct points. If it is full, a new point replaces the one of the lowest priority.

    The priority of a point is the logarithm of its distance from the other points, plus a bonus that grows with time.
    Giving newer points a larger bonus has the same effect as letting all older priorities decay.
    """

    def __init__(self, rows: Sequence[Point] = ()) -> None:
        self._priorities = [row[0] for row in rows]
        self._points = [row[1:] for row in rows]  # sorted by `_LEVEL`
        self._threshold = self._lowest_priority()
        self._nearest = 0  # The position of the previous result affects only the speed of a search.

    def distance(self, point: Point) -> float:
        """Return the Euclidean distance to the nearest stored point, or 0 if the memory is empty."""
        if not self._points:
            return 0.0
        # The previous result is usually still near. A nearer point cannot differ by more than that in any feature.
        bound = dist(self._points[self._nearest], point)
        start = bisect_left(self._points, _LEVEL(point) - bound, hi=self._nearest, key=_LEVEL)
        end = bisect_right(self._points, _LEVEL(point) + bound, lo=self._nearest + 1, key=_LEVEL)
        distances = list(map(dist, self._points[start:end], repeat(point)))
        least = min(distances)
        self._nearest = start + distances.index(least)
        return least

    def offer(self, observation: Observation, count: int) -> None:
        """Store the point if it was distinct enough when it was scored, and still is after `count` records."""
        if _priority(observation.distance, count) < self._threshold:
            return
        distance = self.distance(observation.point)
        priority = _priority(distance, count)
        if priority < self._threshold or (self._points and not distance):
            return
        if len(self._points) == CAPACITY:
            lowest = self._priorities.index(self._threshold)
            del self._points[lowest], self._priorities[lowest]
        position = bisect_left(self._points, _LEVEL(observation.point), key=_LEVEL)
        self._points.insert(position, observation.point)
        self._priorities.insert(position, priority)
        self._threshold = self._lowest_priority()

    def state(self) -> Sequence[float]:
        """Return the priority and the features of each point, as a flat sequence."""
        return [x for priority, point in zip(self._priorities, self._points, strict=True) for x in (priority, *point)]

    def _lowest_priority(self) -> float:
        return min(self._priorities) if len(self._points) == CAPACITY else -inf


class Novelty(UnivariateDetector):
    """Flags a record if the recent behavior of the stream is unlike any earlier behavior.

    A record whose time is not finite scores 0. See docs/guides/detection.md for the threshold and the limits.

    If the first 100 records contain more than three extreme values, the detector misses later anomalies. After those
    records, one extreme value has the same effect if the stream has been constant.

    Args:
        quiet: the number of records after an alarm that score 0. With 0, the detector returns every score.
    """

    # The detector follows the value, a short and a long moving average, the distance from the usual value at this hour
    # of the day, and the change from one record to the next.

    NAME = "novelty"

    def __init__(self, quiet: int = QUIET) -> None:
        self._quiet = whole_number("quiet", quiet)
        if self._quiet < 0:
            raise ConfigurationError(f"quiet={quiet} is too small. Use a whole number, at least 0.")
        self._count = self._quiet_left = 0
        self._first: list[Point] = []  # the times and values of the warm-up, until it ends
        self._low, self._high = inf, -inf
        self._mean = self._variance = 0.0  # of the distances
        self._features = Features()
        self._delayed: deque[Observation] = deque()
        self._memory = PointMemory()

    def next(self, timestamp_s: float, x: float) -> float:
        """Score one value, and then learn from it."""
        if not isfinite(timestamp_s):
            return 0.0
        if self._count < WARM_UP:
            self._warm_up(timestamp_s, x)
            return 0.0
        z = self._learn(timestamp_s, x)
        if self._quiet_left > 0:
            self._quiet_left -= 1
            return 0.0
        if z >= ALARM:
            self._quiet_left = self._quiet
        return z / (z + ALARM)

    def _warm_up(self, timestamp_s: float, x: float) -> None:
        """Collect the first records, and then learn from them with the median in place of each glitch."""
        self._first.append((timestamp_s, x))
        if len(self._first) < WARM_UP:
            return
        values = sorted(value for _, value in self._first)
        low, high = values[GLITCHES], values[-1 - GLITCHES]
        margin, median = MAX_OUTSIDE * (high - low), values[WARM_UP // 2]
        for time_s, value in self._first:
            self._learn(time_s, value if low - margin <= value <= high + margin else median)
        self._first = []

    def _learn(self, timestamp_s: float, x: float) -> float:
        """Learn from a record, and return the z-score of its distance."""
        self._count += 1
        point = self._features.update(timestamp_s, self._clip(x), self._count)
        if len(self._delayed) == DELAY:
            self._memory.offer(self._delayed.popleft(), self._count)
        distance = self._memory.distance(point)
        self._delayed.append(Observation(distance, point))
        return self._z_score(distance)

    def _clip(self, x: float) -> float:
        """Clip a value that lies far outside the range, and extend the range to include the result."""
        if self._count > WARM_UP and (margin := MAX_OUTSIDE * (self._high - self._low)):
            x = min(max(x, self._low - margin), self._high + margin)
        self._low, self._high = min(self._low, x), max(self._high, x)
        return x

    def _z_score(self, distance: float) -> float:
        """Return by how many standard deviations a distance exceeds the mean distance, and then learn from it."""
        deviation = sqrt(self._variance) + MIN_DEVIATION * (self._high - self._low)
        excess = distance - self._mean
        learned = min(excess, MAX_LEARNED * deviation) if self._count > WARM_UP else excess
        weight = 1 / min(self._count, HISTORY)
        self._mean += weight * learned
        self._variance = (1 - weight) * (self._variance + weight * learned * learned)
        return max(0.0, excess) / deviation if deviation else 0.0

    def settings(self) -> Sequence[float]:
        """Return the settings, which must match to restore a snapshot."""
        return (self._quiet,)

    def state(self) -> Sequence[float]:
        """Return the learned state as a sequence of floats."""
        scalars = (self._count, self._quiet_left, self._low, self._high, self._mean, self._variance)
        delayed = (x for distance, point in self._delayed for x in (distance, *point))
        first = (x for record in self._first for x in record)
        return (*scalars, *self._features.state(), *first, *delayed, *self._memory.state())

    def become(self, state: Sequence[float]) -> None:
        """Replace the learned state with a result of `state`."""
        count, quiet_left, self._low, self._high, self._mean, self._variance, *rest = state
        self._count, self._quiet_left = int(count), int(quiet_left)
        size, delayed = len(self._features.state()), DELAY if self._count else 0
        self._features, rest = Features.from_state(rest[:size]), rest[size:]
        self._first, rows = ([], _rows(rest, 1 + FEATURES)) if self._count else (_rows(rest, 2), [])
        if 0 != self._count < WARM_UP or len(self._first) >= WARM_UP or not 0 <= len(rows) - delayed <= CAPACITY:
            raise ValueError("not a state of this detector")
        self._delayed = deque(Observation(row[0], row[1:]) for row in rows[:delayed])
        self._memory = PointMemory(rows[delayed:])


def _priority(distance: float, count: int) -> float:
    return (log(distance) if distance else -inf) + count / DECAY


def _rows(values: Sequence[float], width: int) -> list[Point]:
    """Split a flat sequence into rows. Raises `ValueError` if the last row is incomplete."""
    return list(zip(*(values[column::width] for column in range(width)), strict=True))

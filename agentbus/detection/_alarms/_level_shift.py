"""Detect a sudden and lasting change in the level of a stream, and its end.

The general detectors mark the start of something new. That does not suit a fleet: on the first day, the daily cycle is
new on all nodes at once, and the second outage is not new anywhere. This detector fits one line to the latest records
and another to the records before them, and measures the jump between the lines. A cycle or a trend bends the lines,
but causes no jump. The medians must differ too, so that a spike does not count. `_usual_range` finds the large
changes that have no clear jump.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from math import fsum, hypot, inf, sqrt
from operator import mul
from statistics import fmean, median
from typing import NamedTuple

from ._schedule import StreamSchedule
from ._usual_range import Excursion, UsualRange

BEFORE, AFTER = 16, 8
"""The number of records on each side of a possible jump."""
WARM_UP = 48
"""The number of records before the first alarm, which is also the number from which the noise is estimated."""
START, RETURN = 4.5, 2.8
"""The jumps, in standard errors, that start and end a shift."""
FAST_S, FAST_START = 20.0, 5.3
"""With a shorter interval, a stream has more chances of a false alarm, and needs this larger jump."""
DAY_S = 86_400.0
HISTORY = 300
"""The approximate number of records from which the usual interval and the usual jump are learned."""
NORMAL_RECORDS, NORMAL_S = 120, 6 * 3600.0
"""A level that has lasted for both of these counts as normal."""


def has_become_normal(records: int, lasted_s: float) -> bool:
    return records >= NORMAL_RECORDS and abs(lasted_s) >= NORMAL_S


class LineEnd(NamedTuple):
    """A fitted line. `variance` belongs to `value`, for noise of variance 1. `residuals` is a sum of squares."""

    value: float
    variance: float
    residuals: float
    slope: float


@dataclass(slots=True)
class OpenShift:
    """A change from `level` by `size`, with the number and the time of the record that revealed it."""

    level: float
    size: float
    record: int
    timestamp_s: float

    def is_near_old_level(self, level: float) -> bool:
        return abs((level - self.level) / self.size) < 0.25

    def has_returned(self, before: float, after: float, jump: float) -> bool:
        """Return whether the medians around a jump show the end. `jump` is 0 if it is within the noise."""
        if self.is_near_old_level(after) and (after - before) / self.size < -0.6:
            return True
        return self.is_undone_by(jump, before) and (after - before) / jump > 0.2

    def is_undone_by(self, jump: float, before: float) -> bool:
        """Return whether a jump from the level `before` reverses the shift, which a daily cycle may have scaled."""
        shifted = self.level + self.size
        scale = min(max(before / shifted, 0.3), 1.0) if shifted else 1.0
        return -4.0 < jump / self.size < -0.6 * scale


class LevelShift:
    """Follows the level of one stream. Changes that the `schedule` expects are ignored."""

    def __init__(self, schedule: StreamSchedule | None) -> None:
        self._schedule = schedule
        self._places: deque[float] = deque(maxlen=BEFORE + AFTER)  # times, in usual intervals
        self._values: deque[float] = deque(maxlen=BEFORE + AFTER)
        self._steps: deque[float] = deque(maxlen=WARM_UP)
        self._count = self._quiet_until = 0
        self._timestamp_s = self._interval_s = self._jump_variance = 0.0
        self._recovery_until = 0
        self._resolution = inf
        self._jumped_at = -inf  # the number of the last record that revealed a clear jump
        self._shift: OpenShift | None = None
        self._faded: OpenShift | None = None  # A daily cycle may have hidden it, so its real end may still come.
        self._range = UsualRange()
        self._excursion: Excursion | None = None

    @property
    def is_learning(self) -> bool:
        return self._count < WARM_UP

    @property
    def has_jumped(self) -> bool:
        """Whether the latest records contain a clear jump, even during a shift."""
        return self._count - self._jumped_at < BEFORE + AFTER

    @property
    def shift(self) -> OpenShift | None:
        return self._shift

    def expect_recovery(self) -> None:
        """Treat a jump upwards within the next records as the end of an outage that began without a jump."""
        self._recovery_until = self._count + BEFORE

    def end(self) -> None:
        """End the current change, because the stream is back on its schedule."""
        self._shift = None
        self._excursion = None
        self._quiet_until = self._count + AFTER

    def prolong(self) -> None:
        """Restart the time after which the current level becomes normal."""
        for change in filter(None, (self._shift, self._excursion)):
            change.record = self._count
            change.timestamp_s = self._timestamp_s

    def is_shifted(self, timestamp_s: float, value: float) -> bool:
        """Learn from a record, and return whether the stream is away from its normal level."""
        self._append(timestamp_s, value)
        if self._count < BEFORE + AFTER:
            return False
        values = list(self._values)
        before, after = median(values[-2 * AFTER : -AFTER]), median(values[-AFTER:])
        (jump, strength), shift = self._jump(values), self._shift
        clear = strength >= (FAST_START if self._interval_s < FAST_S else START) and (after - before) / jump > 0.4
        if clear:
            self._jumped_at = self._count
        if shift is None:
            ready = self._excursion is None and self._count >= max(WARM_UP, self._quiet_until)
            ends_outage = jump > 0 and self._count < self._recovery_until
            if clear and ready and not ends_outage and not self._is_expected(before, after):
                self._start(OpenShift(before, jump, self._count, timestamp_s))
        elif shift.has_returned(before, after, jump if strength >= RETURN else 0.0):
            self._shift, self._quiet_until = None, self._count + AFTER
        elif self._has_faded(shift, after):
            self._shift, self._faded = None, shift
            self._range.accept(after)
        elif strength >= START:
            # The first alarm may come before the jump has reached the middle of the window.
            size = jump if self._count - shift.record < AFTER else after - shift.level
            shift.size = max(shift.size, size, key=abs)
        if self._count % AFTER == 0:
            self._check_range(before, after)
        return self._shift is not None or self._excursion is not None

    def _is_expected(self, before: float, after: float) -> bool:
        if self._range.is_recovery(before, after):
            return True
        return self._schedule is not None and self._schedule.expects_jump(before, after)

    def _is_scheduled(self, away: Excursion) -> bool:
        """Return whether the stream usually goes at least half as far at this time."""
        upwards = away.peak > away.high
        halfway = (away.peak + (away.low + away.high) / 2) / 2
        return self._schedule is not None and self._schedule.reaches(halfway, upwards=upwards)

    def _check_range(self, before: float, after: float) -> None:
        away = self._excursion
        if away is None:
            # For a slow stream, the first morning looks like a ramp.
            if self._interval_s < FAST_S or self._count * self._interval_s > DAY_S:
                noise = max(median(self._steps), self._resolution if self._resolution < inf else 1e-9 * abs(after))
                self._excursion = self._range.excursion((before, after), noise, self._count, self._timestamp_s)
            if self._excursion is not None and self._is_scheduled(self._excursion):
                self._excursion = None
                self._range.accept(after)
            if self._excursion is None and self._shift is None and self._count >= self._quiet_until:
                self._range.learn(after)
            return
        away.peak = max(away.peak, after, key=lambda level: abs(level - away.low))
        lasted_s = abs(self._timestamp_s - away.timestamp_s)
        if away.low <= after <= away.high:
            self._excursion, self._quiet_until = None, self._count + AFTER
            if self._shift is not None and self._shift.is_near_old_level(after):
                self._shift = None
            # A long excursion that ebbs away is part of a cycle, such as the first working day after a weekend.
            if lasted_s >= NORMAL_S / 6 and abs(before - after) < abs(away.peak - after) / 2:
                self._range.accept(away.peak)
        elif has_become_normal(self._count - away.record, lasted_s) and not self.has_jumped:
            self._excursion = None
            self._range.accept(away.peak)

    def _start(self, shift: OpenShift) -> None:
        faded, self._faded = self._faded, None
        if faded and shift.timestamp_s - faded.timestamp_s < NORMAL_S and faded.is_undone_by(shift.size, shift.level):
            self._quiet_until = self._count + AFTER
        else:
            self._shift = shift

    def _has_faded(self, shift: OpenShift, level: float) -> bool:
        is_normal = abs(self._timestamp_s - shift.timestamp_s) >= NORMAL_S or shift.is_near_old_level(level)
        return is_normal and self._count - shift.record >= NORMAL_RECORDS and not self.has_jumped

    def _append(self, timestamp_s: float, value: float) -> None:
        place = 0.0
        if self._count:
            interval_s = max(0.0, timestamp_s - self._timestamp_s)
            place = self._places[-1] + (min(max(1.0, interval_s / self._interval_s), 1e4) if self._interval_s else 1.0)
            self._interval_s += (interval_s - self._interval_s) / min(self._count, HISTORY)
        if self._count > AFTER:  # The steps are learned late, so that a jump does not count as noise.
            step = abs(self._values[-AFTER] - self._values[-AFTER - 1])
            self._steps.append(step)
            if step and self._shift is None and self._count >= self._quiet_until:
                self._resolution = min(self._resolution, step)
        self._count, self._timestamp_s = self._count + 1, timestamp_s
        self._places.append(place)
        self._values.append(value)

    def _jump(self, values: list[float]) -> tuple[float, float]:
        """Return the jump between the two lines, and its size in standard errors."""
        places = list(self._places)
        middle = (places[BEFORE - 1] + places[BEFORE]) / 2
        old, new = _fit(places[:BEFORE], values[:BEFORE], middle), _fit(places[BEFORE:], values[BEFORE:], middle)
        misfit = sqrt((old.residuals + new.residuals) / (len(values) - 4))
        resolution = self._resolution if self._resolution < inf else 0.0
        noise = max(0.9 * fmean(sorted(self._steps)[:-3]), misfit, resolution / 2, 1e-9 * abs(old.value), 1e-100)
        # The stream may have bent while records were missing.
        missing = places[BEFORE + 3] - places[BEFORE - 4] - 7
        error = noise * sqrt(old.variance + new.variance) * (1 + missing / BEFORE)
        # A stream that wanders has larger jumps than its noise suggests.
        jump, usual = new.value - old.value, max(1.0, sqrt(self._jump_variance))
        if self._shift is None:
            learned = min(abs(jump) / error, 2.5 * usual) ** 2
            self._jump_variance += (learned - self._jump_variance) / min(self._count - len(values) + 1, HISTORY)
        # A sharp bend within three records of the middle also separates the lines.
        bend = max(0.0, abs(new.slope - old.slope) - noise / 4)
        return jump, (abs(jump) - 3 * bend) / (error * usual)


def _fit(places: Sequence[float], values: Sequence[float], place: float) -> LineEnd:
    """Fit a line by least squares, and extend it to `place`."""
    count = len(values)
    centre, mean = fsum(places) / count, fsum(values) / count
    xs, ys = [x - centre for x in places], [y - mean for y in values]
    spread, covariance = hypot(*xs) ** 2, sum(map(mul, xs, ys, strict=False))
    slope = covariance / spread
    residuals = max(0.0, hypot(*ys) ** 2 - slope * covariance)
    return LineEnd(mean + slope * (place - centre), 1 / count + (place - centre) ** 2 / spread, residuals, slope)

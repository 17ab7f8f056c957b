"""Detect that a stream is far from its usual level for the time of the week. This module does no I/O.

The other detectors need a change, and many readings before it. This detector needs only the schedule, so it also finds
a machine that does not start its shift, and an outage just after a deployment or a scheduled jump.
"""

from __future__ import annotations

from dataclasses import dataclass

from ._level_archive import SLOT_S, LevelRange
from ._level_shift import has_become_normal
from ._schedule import StreamSchedule

START_FACTOR, END_FACTOR = 2.0, 1.5
"""The factors between the level and the usual range at which an anomaly starts and ends."""
SCATTERS = 3.5
"""On a stream whose weeks differ, the start needs the common difference to this power."""
SLOW_READINGS, FAST_READINGS = 4, 6
"""The consecutive readings that start a fall on a slow and on a fast stream. A rise needs all of the latest seven."""
LEAST_FALL, LEAST_RISE = 0.1, 0.25
"""The smallest changes, as shares of the busy level and of the peak. The ratios of an idle stream are mere noise."""
EDGE_S = 4 * SLOT_S
"""Around a scheduled jump, the usual range is so wide for this long that it can include a faulty level."""


@dataclass(slots=True)
class OffPeriod:
    """A time away from the schedule.

    Attributes:
        usual, seen_s: The last usual range that the level was outside, and the time of that reading.
        started_s, records: The start or the last escalation, and the number of readings since then.
        is_accepted: Whether the level counts as normal, because it has lasted.
    """

    usual: LevelRange
    seen_s: float
    started_s: float
    records: int = 0
    is_accepted: bool = False


class OffScheduleDetector:
    """Follows one stream.

    Attributes:
        has_returned: Whether the latest reading has ended an anomaly by returning to the usual range.
    """

    def __init__(self, schedule: StreamSchedule) -> None:
        self._schedule = schedule
        self._period: OffPeriod | None = None
        self.has_returned = False

    @property
    def missed_range(self) -> LevelRange | None:
        """The usual range during an anomaly, or else None."""
        return self._period.usual if self._period and not self._period.is_accepted else None

    def prolong(self) -> None:
        """Restart the time after which the current level becomes normal."""
        if self._period is not None:
            self._period.started_s = self._schedule.timestamp_s
            self._period.records = 0

    def is_off(self) -> bool:
        """Check the schedule after each new reading."""
        schedule, period = self._schedule, self._period
        usual, now_s = schedule.usual, schedule.timestamp_s
        outside = usual if usual and self._is_outside(schedule.level, usual) else None
        self.has_returned = False
        if period is None:
            if outside and self._is_far(outside):
                self._period = OffPeriod(outside, now_s, now_s)
            return self._period is not None
        period.records += 1
        if outside:
            period.usual = outside
            period.seen_s = now_s
        elif abs(now_s - period.seen_s) > EDGE_S or self._is_back(period):
            self._period = None
            self.has_returned = usual is not None and not period.is_accepted
            return False
        period.is_accepted |= has_become_normal(period.records, now_s - period.started_s)
        return not period.is_accepted

    def _is_back(self, period: OffPeriod) -> bool:
        latest = list(self._schedule.values)[-SLOW_READINGS:]
        return not period.is_accepted and not any(self._is_outside(each, period.usual) for each in latest)

    def _is_far_below(self, usual: LevelRange) -> bool:
        schedule = self._schedule
        highest = max(0.0, *list(schedule.values)[-(SLOW_READINGS if schedule.is_slow else FAST_READINGS) :])
        if schedule.is_slow and len(schedule.values) == schedule.values.maxlen:  # Short jobs may interrupt the outage.
            highest = min(highest, max(0.0, sorted(schedule.values)[-3]))
        if START_FACTOR * highest >= usual.low or usual.low - highest < LEAST_FALL * schedule.busy_level:
            return False
        is_clear = max(highest, usual.low / 10) * schedule.scatter() ** SCATTERS < usual.low
        return is_clear and not schedule.has_ceased()

    def _is_far_above(self, usual: LevelRange) -> bool:
        schedule = self._schedule
        lowest = min(schedule.values)
        if lowest <= START_FACTOR * usual.high or lowest - usual.high < LEAST_RISE * schedule.peak:
            return False
        factor = max(START_FACTOR, schedule.scatter() ** SCATTERS)
        is_clear = lowest > factor * usual.high
        return is_clear and not schedule.reaches((lowest + usual.high) / 2, upwards=True)

    def _is_far(self, usual: LevelRange) -> bool:
        schedule = self._schedule
        if not schedule.is_signed and (self._is_far_below(usual) or self._is_far_above(usual)):
            return True
        if not all(self._is_idle(each, usual) for each in schedule.values):
            return False
        idle = schedule.idle_level
        is_clear = schedule.is_signed or max(idle, usual.low / 10) * schedule.scatter() ** SCATTERS < usual.low
        return is_clear and not schedule.reaches((idle + usual.low) / 2, upwards=False)

    def _is_idle(self, level: float, usual: LevelRange) -> bool:
        """Return whether a level is idle during a distinct shift. Unlike a ratio, this also suits a temperature."""
        idle = self._schedule.idle_level
        work = usual.low - idle
        return abs(level - idle) < work / 4 and work > max(3 * (usual.high - usual.low), abs(idle) / 4)

    def _is_outside(self, level: float, usual: LevelRange) -> bool:
        is_other_level = END_FACTOR * max(level, 0.0) < usual.low or level > END_FACTOR * usual.high
        return (is_other_level and not self._schedule.is_signed) or self._is_idle(level, usual)

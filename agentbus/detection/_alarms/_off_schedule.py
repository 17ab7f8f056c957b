"""Detect that a stream stays idle at a time of the week at which it usually works. This module does no I/O.

The `DepartureDetector` compares ratios, which do not suit a quantity with a large offset, such as a temperature.
"""

from __future__ import annotations

from dataclasses import dataclass

from ._departure import FALL
from ._level_archive import SLOT_S, LevelRange
from ._level_shift import has_become_normal
from ._schedule import FAST_MEDIAN, StreamSchedule

SCATTERS = 3.5
"""On a stream whose weeks differ, the start needs the common difference to this power."""
RETURN_READINGS = 4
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
        outside = usual if usual and self._is_idle(schedule.level, usual) else None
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
        latest = list(self._schedule.values)[-RETURN_READINGS:]
        return not period.is_accepted and not any(self._is_idle(each, period.usual) for each in latest)

    def _is_far(self, usual: LevelRange) -> bool:
        schedule, idle = self._schedule, self._schedule.idle_level
        if len(schedule.values) < FAST_MEDIAN or not all(self._is_idle(each, usual) for each in schedule.values):
            return False
        if not schedule.is_signed and idle < FALL * usual.low:
            return False
        is_clear = schedule.is_signed or idle * schedule.scatter() ** SCATTERS < usual.low
        return is_clear and not schedule.reaches((idle + usual.low) / 2, upwards=False)

    def _is_idle(self, level: float, usual: LevelRange) -> bool:
        """Return whether a level is idle during a distinct shift. Unlike a ratio, this also suits a temperature."""
        idle = self._schedule.idle_level
        work = usual.low - idle
        return abs(level - idle) < work / 4 and work > max(3 * (usual.high - usual.low), abs(idle) / 4)

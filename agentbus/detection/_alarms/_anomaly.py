"""Combine the detectors of one stream, and measure its anomalies. This module does no I/O.

By default, an anomaly is a level shift or an outage that is not scheduled, or an idle level at a time of work.

If the user has chosen a detector, only that detector starts an anomaly. Such a detector soon gets used to a new level,
so the anomaly continues until the level has returned. It may also notice a gradual change before the level has clearly
moved, so an anomaly that has just ended can resume.
"""

from __future__ import annotations

from math import inf, sqrt
from statistics import median

from ..detectors._interface import Detector
from ._baseline import BLOCK, MIN_BLOCKS, StreamHistory
from ._deviation import Deviation
from ._level_shift import HISTORY, LevelShift, has_become_normal
from ._model import Reading
from ._off_schedule import OffScheduleDetector
from ._outage import OutageDetector
from ._schedule import StreamSchedule
from ._stored_profile import StreamProfile

RESUME_RECORDS = 200
"""The anomaly of a chosen detector can resume for this many records after the detector's last alarm."""


class AnomalyTracker:
    """Decides for each reading of a stream whether it belongs to an anomaly. Add the reading to `schedule` first."""

    def __init__(self, detector: Detector | None, threshold: float, schedule: StreamSchedule) -> None:
        self._detector = detector
        self._threshold = threshold
        self._history = StreamHistory()
        self._schedule = schedule
        self._exemptions = schedule if detector is None else None  # A chosen detector decides by itself.
        self._level = LevelShift(self._exemptions)
        self._outage = OutageDetector(self._history, self._exemptions)
        self._off_schedule = OffScheduleDetector(schedule)
        self._scale = 1.0  # the factor between the levels of a stored profile and the current levels
        self._deviation: Deviation | None = None  # It exists for as long as the alarm does.
        self._ended: Deviation | None = None  # the previous anomaly, unless its level has become normal
        self._worsened = 0, 0.0  # the record and the time at which the anomaly started or last became worse
        self._down_at = -inf  # the last record of an outage
        self._detected = -inf  # the last record for which the chosen detector raised an alarm
        self._ignored_shift = -inf  # the last record of a shift for which the chosen detector raised no alarm
        self._lower_bound = 0.0  # of the usual range, until a reading is negative

    @property
    def is_learning(self) -> bool:
        return self._detector is None and self._level.is_learning

    @property
    def has_readings(self) -> bool:
        return self._history.count > 0

    @property
    def severity(self) -> float:
        return self._deviation.severity if self._deviation else 0.0

    def relearn_level(self) -> None:
        self._level = LevelShift(self._exemptions)

    def end_changes(self, *, forgets_level: bool) -> None:
        """End all changes, because the stream is normal. With `forgets_level`, its recent level was not normal."""
        self._level.end()
        self._outage.end()
        if forgets_level:
            self.relearn_level()
            self._history.blocks.clear()

    def dismiss_anomaly(self) -> None:
        """Forget the current anomaly, because it is the recovery from a fault that the detector took for normal."""
        self._deviation = None
        self._ended = None
        self.end_changes(forgets_level=False)

    def rescale(self, factor: float) -> None:
        """Adapt the profile to a new normal level. NaN discards it."""
        self._scale *= factor
        self._schedule.archive.scale(factor)
        self._schedule.refresh(survey=True)
        self._history.levels.scale(factor)
        self._history.variances.scale(factor * factor)
        self._off_schedule = OffScheduleDetector(self._schedule)
        self.end_changes(forgets_level=True)

    def profile(self) -> StreamProfile:
        archive = self._schedule.archive
        half_hour, means = self._history.levels.export()
        _, variances = self._history.variances.export()
        return StreamProfile(archive.slot, archive.lows, archive.highs, half_hour, means, variances)

    def restore(self, profile: StreamProfile) -> None:
        """Adopt a profile for the time before the first reading. A later call must pass a newer save of it."""
        scale = self._scale
        self._schedule.archive.inherit(profile.slot, profile.lows, profile.highs, scale)
        self._schedule.refresh(survey=True)
        self._history.levels.inherit(profile.half_hour, profile.means, scale)
        self._history.variances.inherit(profile.half_hour, profile.variances, scale * scale)

    def is_anomalous(self, timestamp_s: float, value: float, *, is_faulty: bool) -> bool:
        """Return whether a reading starts or continues an anomaly. The profile omits a reading that `is_faulty`."""
        history, deviation = self._history, self._deviation
        history.add(timestamp_s, value, is_surge=is_faulty or (deviation is not None and deviation.is_surge))
        if value < 0:
            self._lower_bound = -inf
        is_off = self._is_off_schedule()
        is_shifted, is_down = self._level.is_shifted(timestamp_s, value), self._outage.is_down()
        if is_down:
            self._down_at = history.count
            self._level.expect_recovery()
        if self._detector is None:
            anomalous = is_shifted or is_down or is_off
        else:
            anomalous = self._continues(is_shifted=is_shifted, is_down=is_down)
            if self._detector.score(timestamp_s, value) >= self._threshold:
                self._detected = history.count
                anomalous = True
        if not anomalous:
            return False
        if deviation is None:
            self._deviation = Deviation(history, value if self._detected == history.count else median(history.values))
            self._worsened = history.count, timestamp_s
        elif history.has_new_block and deviation.review(has_jumped=self._level.has_jumped, is_down=is_down):
            self._worsened = history.count, timestamp_s
            self._level.prolong()
            self._outage.prolong()
            self._off_schedule.prolong()
        return True

    def end_alarm(self) -> None:
        """Close the anomaly, if there is one. The next anomaly gets a new baseline."""
        history, deviation = self._history, self._deviation
        if deviation is None:
            return
        self._deviation = None
        record, timestamp_s = self._worsened
        is_normal = has_become_normal(history.count - record, history.latest.timestamp_s - timestamp_s)
        self._ended = None if is_normal or deviation.record < MIN_BLOCKS * BLOCK / 2 else deviation
        if deviation.worst > 0.5 and not is_normal:  # A large fault would widen the usual range.
            history.forget_since(deviation.record, deviation.baseline)
            # An outage with a sudden repair was no quiet weekend, and must not be expected again.
            if self._down_at >= deviation.record and self._level.has_jumped and history.blocks:
                history.unlearn_since(history.blocks[-1].timestamp_s)

    def reading(self, value: float) -> Reading:
        """Return a value with the range of normal readings at this time of day."""
        if usual := self._off_schedule.missed_range:
            return Reading(value, *usual)
        baseline = self._deviation.baseline if self._deviation else self._history.baseline()
        latest = self._history.latest
        return self._with_range(value, baseline.level(latest), baseline.spread + 2 * baseline.noise(latest))

    def evidence(self, value: float) -> Reading:
        """Return an anomalous reading with its usual range, or else the average that shows the anomaly."""
        single, history = self.reading(value), self._history
        if single.is_unusual or self._deviation is None:
            return single
        baseline = self._deviation.baseline
        normal, noise = baseline.level(history.latest), baseline.noise(history.latest)
        averages = [
            self._with_range(history.average(size), normal, max(baseline.spread, 2 * noise / sqrt(size)))
            for size in (BLOCK, 3 * BLOCK)
        ]
        if shift := self._level.shift:  # A jump within the daily range is unusual only for the level before it.
            averages.append(self._with_range(history.average(BLOCK), shift.level, 2 * noise / sqrt(BLOCK)))
        return next((each for each in averages if each.is_unusual), single)

    def _is_off_schedule(self) -> bool:
        if self._schedule.archive.strays:
            return self._off_schedule.missed_range is not None
        is_off = self._detector is None and self._off_schedule.is_off()
        if self._off_schedule.has_returned:
            self.end_changes(forgets_level=False)
        return is_off

    def _with_range(self, value: float, normal: float, margin: float) -> Reading:
        return Reading(value, max(self._lower_bound, normal - margin), normal + margin)

    def _continues(self, *, is_shifted: bool, is_down: bool) -> bool:
        deviation = self._deviation
        if deviation is None:
            if is_shifted:
                self._ignored_shift = self._history.count
            if self._ended is None or self._history.count - self._detected > RESUME_RECORDS:
                return False
            return is_down or self._ended.has_resumed()
        if deviation.has_become_normal or deviation.record < MIN_BLOCKS * BLOCK / 2:
            return False
        # Shifts mean nothing on a stream that has them all the time, such as a sawtooth.
        trusts_shifts = deviation.record - self._ignored_shift > HISTORY
        return deviation.persists() or is_down or (is_shifted and trusts_shifts)

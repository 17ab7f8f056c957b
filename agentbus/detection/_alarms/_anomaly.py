"""Combine the detectors of one stream, and measure its anomalies. This module does no I/O.

By default, a level shift or an outage is an anomaly. If the user has chosen a detector, only that detector starts an
anomaly. Such a detector soon gets used to a new level, so the anomaly continues until the level has returned.
"""

from __future__ import annotations

from math import inf
from statistics import median

from ..detectors._interface import Detector
from ._baseline import BLOCK, MIN_BLOCKS, StreamHistory
from ._deviation import Deviation
from ._level_shift import HISTORY, LevelShift, has_become_normal
from ._model import Reading
from ._outage import OutageDetector


class AnomalyTracker:
    """Decides for each reading of a stream whether it belongs to an anomaly."""

    def __init__(self, detector: Detector | None, threshold: float) -> None:
        self._detector = detector
        self._threshold = threshold
        self._history = StreamHistory()
        self._level = LevelShift()
        self._outage = OutageDetector(self._history)
        self._deviation: Deviation | None = None  # It exists for as long as the alarm does.
        self._started_s = 0.0
        self._ignored_shift = -inf  # the last record of a shift for which the chosen detector raised no alarm
        self._lower_bound = 0.0  # of the usual range, until a reading is negative

    @property
    def is_learning(self) -> bool:
        return self._detector is None and self._level.is_learning

    @property
    def severity(self) -> float:
        return self._deviation.severity if self._deviation else 0.0

    def relearn_level(self) -> None:
        self._level = LevelShift()

    def is_anomalous(self, timestamp_s: float, value: float) -> bool:
        """Learn from a reading, and return whether it starts or continues an anomaly."""
        history, deviation = self._history, self._deviation
        history.add(timestamp_s, value, is_surge=deviation is not None and deviation.is_surge)
        if value < 0:
            self._lower_bound = -inf
        is_shifted, is_down = self._level.is_shifted(timestamp_s, value), self._outage.is_down()
        if self._detector is None:
            anomalous = is_shifted or is_down
        else:
            continues = self._continues(is_shifted=is_shifted, is_down=is_down)
            anomalous = self._detector.score(timestamp_s, value) >= self._threshold or continues
        if anomalous and deviation is None:
            self._deviation = Deviation(history, median(history.values) if self._detector is None else value)
            self._started_s = timestamp_s
        elif anomalous and deviation is not None and history.has_new_block:
            deviation.review(has_jumped=self._level.has_jumped, is_down=is_down)
        return anomalous

    def end_alarm(self) -> None:
        """Close the anomaly, if there is one. The next anomaly gets a new baseline."""
        history, deviation = self._history, self._deviation
        if deviation is None:
            return
        self._deviation = None
        records = history.count - deviation.record
        is_normal = has_become_normal(records, history.latest.timestamp_s - self._started_s)
        if abs(deviation.severity) > 0.5 and not is_normal:  # A large fault would widen the usual range.
            history.forget_since(deviation.record)

    def reading(self, value: float) -> Reading:
        """Return a value with the range of normal readings at this time of day."""
        baseline = self._deviation.baseline if self._deviation else self._history.baseline()
        latest = self._history.latest
        normal, margin = baseline.level(latest), baseline.spread + 2 * baseline.noise(latest)
        return Reading(value, max(self._lower_bound, normal - margin), normal + margin)

    def _continues(self, *, is_shifted: bool, is_down: bool) -> bool:
        deviation = self._deviation
        if deviation is None:
            if is_shifted:
                self._ignored_shift = self._history.count
            return False
        if deviation.has_become_normal or deviation.record < MIN_BLOCKS * BLOCK / 2:
            return False
        # Shifts mean nothing on a stream that has them all the time, such as a sawtooth.
        trusts_shifts = deviation.record - self._ignored_shift > HISTORY
        return deviation.persists() or is_down or (is_shifted and trusts_shifts)

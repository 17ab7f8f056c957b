"""Decide whether one of this node's streams is anomalous, stuck or silent. This module does no I/O."""

from __future__ import annotations

from collections import deque
from math import inf, isnan, nan
from statistics import median_high

from ..detectors._interface import Detector
from ..detectors._univariate_base import HUGE
from ._level_shift import LevelShift
from ._model import ANOMALY, LEARNING, SILENT, STUCK, StreamState

HOLD_RECORDS = 8
"""An alarm lasts for at least this many records, because the nodes notice one change at different records."""
STUCK_RECORDS = 12
MIN_CHANGES = 24
"""A stream can be stuck only after its value has changed this often."""
SILENT_INTERVALS = 10
FIRST_SILENCE_S = 900.0
"""The permitted silence while the usual interval is unknown."""


class WatchedStream:
    """One metric on one node. `Alarms.watch` describes the arguments."""

    def __init__(
        self,
        window_s: float,
        detector: Detector | None,
        threshold: float,
        silent_s: float | None,
        stuck_records: float | None,
    ) -> None:
        self._window_s, self._detector, self._threshold = window_s, detector, threshold
        self._silent_s, self._stuck_records = silent_s, stuck_records
        self._level = LevelShift()
        self._value: float = nan
        self._extremes: dict[float, bool] = {}  # whether the stream has rested at its minimum and at its maximum
        self._anomalous = self._stuck = False
        self._repeats = self._most_repeats = self._changes = 0
        self._alarm, self._alarm_at, self._records_left = "", -inf, 0
        self._arrivals = 0  # since the last call of `poll`
        self._has_records = False
        self._active_at: float | None = None
        self._pauses_s: deque[float] = deque(maxlen=15)

    def observe(self, timestamp_s: float, value: float, now: float) -> None:
        if isnan(value):
            return
        value = min(max(value, -HUGE), HUGE)
        self._arrivals += 1
        self._records_left -= 1
        if self._stuck and value != self._value:
            self._level = LevelShift()  # The jump from the stuck value to the real one is no anomaly.
        # A rate that has dropped to 0 stays one anomaly.
        self._stuck = self._is_stuck(value) and (not self._anomalous or self._stuck_records is not None)
        self._anomalous = not self._stuck and self._is_anomalous(timestamp_s, value)
        if self._stuck:
            self._alarm, self._alarm_at, self._records_left = STUCK, now, 1
        elif self._anomalous:
            self._alarm, self._alarm_at, self._records_left = ANOMALY, now, HOLD_RECORDS

    def poll(self, now: float) -> StreamState:
        """Return the state. Pauses are measured between polls, so that a batch of records counts as one arrival."""
        if self._arrivals or self._active_at is None:
            if self._has_records and self._active_at is not None:
                self._pauses_s.append(now - self._active_at)
            self._has_records, self._arrivals, self._active_at = bool(self._arrivals), 0, now
        pauses_s = list(self._pauses_s) or [0.0]
        interval_s = max(median_high(pauses_s), min(pauses_s[-2:]))  # Two long pauses in a row are a new interval.
        usual_s = max(self._window_s if len(self._pauses_s) > 2 else FIRST_SILENCE_S, SILENT_INTERVALS * interval_s)
        hold_s = max(self._window_s, HOLD_RECORDS * interval_s)
        if now - self._active_at > (self._silent_s or usual_s):
            self._records_left = 0
            return StreamState(SILENT, hold_s)
        lasts = self._records_left > 0 or now - self._alarm_at < self._window_s
        calm = LEARNING if self._detector is None and self._level.is_learning else ""
        return StreamState(self._alarm, hold_s) if lasts else StreamState(calm)

    def _is_anomalous(self, timestamp_s: float, value: float) -> bool:
        if self._detector is None:
            return self._level.is_shifted(timestamp_s, value)
        return self._detector.score(timestamp_s, value) >= self._threshold

    def _is_stuck(self, value: float) -> bool:
        # A coarse sensor repeats its values, so the limit grows with the longest run that was no alarm.
        learned = STUCK_RECORDS + 4 * self._most_repeats if self._changes >= MIN_CHANGES else inf
        rests = self._extremes.get(self._value, False)
        if value == self._value:
            self._repeats += 1
            return self._repeats + 1 >= (self._stuck_records or (inf if rests else learned))
        if self._value in self._extremes and self._repeats >= STUCK_RECORDS:
            self._extremes[self._value] = True  # This is a natural limit, such as 0 errors.
        elif not rests and self._repeats + 1 < learned:
            self._most_repeats = max(self._most_repeats, self._repeats)
        known = {value: False} | self._extremes
        self._extremes = {each: known[each] for each in (min(known), max(known))}
        self._value, self._repeats, self._changes = value, 0, self._changes + 1
        return False

"""Decide whether one of this node's streams is anomalous, stuck or silent. This module does no I/O."""

from __future__ import annotations

from collections import deque
from math import inf, isnan, nan
from statistics import median_high

from ..detectors._interface import Detector
from ..detectors._univariate_base import HUGE
from ._anomaly import AnomalyTracker
from ._level_archive import LevelArchive
from ._model import ANOMALY, KINDS, LEARNING, SILENT, STUCK, Reading, StreamState
from ._schedule import StreamSchedule
from ._stored_profile import StreamProfile

HOLD_RECORDS = 8
"""An alarm lasts for at least this many records, because the nodes notice one change at different records."""
STUCK_RECORDS = 12
MIN_CHANGES = 24
"""A stream can be stuck only after its value has changed this often."""
SILENT_INTERVALS = 10
FIRST_SILENCE_S = 900.0
"""The permitted silence while the usual interval is unknown."""
REFRESH_S = 10.0
"""How often the value of an anomaly is renewed. Each new value must spread to all nodes."""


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
        self._window_s = window_s
        self._silent_s, self._stuck_records = silent_s, stuck_records
        self._schedule = StreamSchedule()
        self._anomalies = AnomalyTracker(detector, threshold, self._schedule)
        self._state = StreamState("")  # the result of `poll`
        self._refreshed_at = -inf
        self._evidence: Reading | None = None  # of the last anomalous reading, which may be a spike between two polls
        self._value: float = nan
        self._extremes: dict[float, bool] = {}  # whether the stream has rested at its minimum and at its maximum
        self._anomalous = self._stuck = False
        self._repeats = self._most_repeats = self._changes = 0
        self._alarm, self._alarm_at, self._records_left = "", -inf, 0
        self._arrivals = 0  # since the last call of `poll`
        self._has_records = False
        self._active_at: float | None = None
        self._pauses_s: deque[float] = deque(maxlen=15)

    @property
    def archive(self) -> LevelArchive:
        return self._schedule.archive

    def profile(self) -> StreamProfile:
        """Return what the stream has learned. It must have had a reading."""
        rests_at_zero = self._extremes.get(0.0, False)
        return self._anomalies.profile()._replace(most_repeats=self._most_repeats, rests_at_zero=rests_at_zero)

    def restore(self, profile: StreamProfile) -> None:
        """Adopt what an earlier process has learned. The stream must have had a reading."""
        self._anomalies.restore(profile)
        self._most_repeats = max(self._most_repeats, profile.most_repeats)
        if profile.rests_at_zero:
            self._extremes[0.0] = True

    def note_incident(self, direction: int) -> None:
        """Note that other nodes have an open incident for a rise (1) or a fall (-1) of this metric."""
        self._anomalies.note_incident(direction)

    def observe(self, timestamp_s: float, value: float, now: float) -> None:
        if isnan(value):
            return
        value = min(max(value, -HUGE), HUGE)
        self._schedule.add(timestamp_s, value)
        self._arrivals += 1
        self._records_left -= 1
        if self._stuck and value != self._value:
            self._anomalies.relearn_level()  # The jump from the stuck value to the real one is no anomaly.
        # A rate that has dropped to 0 stays one anomaly.
        self._stuck = self._is_stuck(value) and (not self._anomalous or self._stuck_records is not None)
        self._anomalous = not self._stuck and self._anomalies.is_anomalous(timestamp_s, value)
        if self._stuck:
            self._alarm, self._alarm_at, self._records_left = STUCK, now, 1
        elif self._anomalous:
            self._alarm, self._alarm_at, self._records_left = ANOMALY, now, HOLD_RECORDS
            self._evidence = self._anomalies.evidence(value)
        elif not self._alarm_lasts(now):
            self._anomalies.end_alarm()

    def observe_batch(self, timestamp_s: float, count: int, total: float, now: float) -> None:
        """Score `count` requests whose durations, or whose 0/1 failures, add up to `total`. An empty batch is ignored.

        Pass the number of requests in a fixed interval as a batch of one reading, also if it is 0. Batches should be
        5 s or more apart. Such a stream is never stuck, and only a change by a factor of about two is an anomaly.
        """
        if count:
            self.observe(timestamp_s, total / count, now)

    def poll(self, now: float) -> StreamState:
        """Return the state. It changes rarely, because each change causes gossip."""
        state, known = self._alarm_state(now), self._state
        has_changed = (state.kind, state.severity) != (known.kind, known.severity)
        if has_changed or (state.kind == ANOMALY and now - self._refreshed_at >= REFRESH_S):
            self._state = state._replace(reading=self._reading(state.kind))
            self._refreshed_at = now
        return self._state

    def _reading(self, kind: str) -> Reading | None:
        if isnan(self._value) or (kind not in KINDS and self._state.kind not in KINDS):
            return None
        return self._evidence if kind == ANOMALY else self._anomalies.reading(self._value)

    def _alarm_state(self, now: float) -> StreamState:
        """Pauses are measured between polls, so that a batch of records counts as one arrival."""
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
        if not self._alarm_lasts(now):
            self._anomalies.end_alarm()
            return StreamState(LEARNING if self._anomalies.is_learning else "")
        return StreamState(self._alarm, hold_s, severity=self._anomalies.severity if self._alarm == ANOMALY else 0.0)

    def _alarm_lasts(self, now: float) -> bool:
        return self._records_left > 0 or now - self._alarm_at < self._window_s

    def _is_stuck(self, value: float) -> bool:
        # A coarse sensor repeats its values, so the limit grows with the longest run that was no alarm.
        learned = STUCK_RECORDS + 4 * self._most_repeats if self._changes >= MIN_CHANGES else inf
        rests = self._extremes.get(self._value, False)
        if value == self._value:
            self._repeats += 1
            if self._stuck_records is not None:
                return self._repeats + 1 >= self._stuck_records
            return not rests and self._repeats + 1 >= learned and (self._stuck or not self._schedule.expects_rest())
        if self._value in self._extremes and self._repeats >= STUCK_RECORDS:
            self._extremes[self._value] = True  # This is a natural limit, such as 0 errors.
        elif not rests and self._repeats + 1 < learned:
            self._most_repeats = max(self._most_repeats, self._repeats)
        known = {value: False} | self._extremes
        self._extremes = {each: known[each] for each in (min(known), max(known))}
        self._value, self._repeats, self._changes = value, 0, self._changes + 1
        return False

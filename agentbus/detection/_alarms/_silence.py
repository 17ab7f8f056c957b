"""Decide whether the readings of a stream have stopped. This module does no I/O.

A pause counts only at times that normally have readings. The pauses of a periodic stream are compared with its
interval. For readings at random times, the number of readings that should have come meanwhile counts.
"""

from __future__ import annotations

from collections import deque
from math import inf
from statistics import median_high

SILENT_INTERVALS = 10
FIRST_SILENCE_S = 900.0
"""The least permitted silence while the usual interval is unknown."""
PAUSES = 15
"""The number of pauses from which the usual interval is learned."""
FIRST_CHANCE, LONGEST_FIRST_S = 1e-4, 2 * 86_400.0
"""With fewer pauses, a silence must be this improbable, or last for this long."""
MISSED_READINGS = 16.0
"""A Poisson process misses this many readings in one of nine million pauses."""
LEAST_SILENCE_S = 60.0
"""The permitted silence of readings at random times."""
BURSTS_S = 6 * 3600.0
"""Two silences within this time suggest that the readings come in bursts."""
FORGET_S = 7 * 86_400.0
MEMORY = 50


class SilenceDetector:
    """Follows the arrivals of one stream. Pauses are measured between polls, so a batch counts as one arrival.

    Attributes:
        interval_s: The usual time between two arrivals.
        pause_s: The time since the last arrival.
        missed: The number of readings that the pause normally has.
        longest_gap: The greatest number of readings that a normal pause has missed recently.
    """

    def __init__(self, window_s: float, silent_s: float | None) -> None:
        self._window_s = window_s
        self._silent_s = silent_s
        self.interval_s = 0.0
        self.pause_s = 0.0
        self.missed = 0.0
        self.longest_gap = 0.0
        self._pauses_s: deque[float] = deque(maxlen=PAUSES)
        self._has_readings = False
        self._announced = 0  # the readings of this pause that the program has reported as missing
        self._polled_at: float | None = None
        self._due_s = 0.0  # the part of the pause that normally has readings
        self._readings = 0.0  # This and the next field are decaying sums, whose ratio is the recent rate.
        self._span_s = 0.0
        self._is_silent = False
        self._silent_at = -inf  # the end of the last silence

    def is_silent(
        self, now: float, arrivals: int, normal_per_s: float | None, *, is_periodic: bool, is_new: bool
    ) -> bool:
        """Count the readings since the last call. `normal_per_s` is their normal rate at this time, if it is known.

        A stream `is_new` if it has had only a few records, including those of its predecessors.
        """
        elapsed_s = 0.0 if self._polled_at is None else now - self._polled_at
        self._polled_at = now
        self.pause_s += elapsed_s
        if arrivals:
            self._end_pause(now, arrivals)
            return False
        if self._silent_s is not None:
            return self.pause_s > self._silent_s
        recent_per_s = self._readings / self._span_s if self._span_s else 0.0
        self.missed += elapsed_s * (recent_per_s if normal_per_s is None else normal_per_s)
        self._due_s += 0.0 if normal_per_s == 0 else elapsed_s
        if is_new and self._has_readings and self.pause_s < self._plausible_pause_s():
            return False
        is_young = len(self._pauses_s) <= 2
        if is_young and not is_new and self._announced > (SILENT_INTERVALS if is_periodic else self._limit):
            self._is_silent |= self._due_s > max(self._window_s, 0.0 if is_periodic else LEAST_SILENCE_S)
        if is_periodic or (is_young and normal_per_s is None):
            limit_s = max(FIRST_SILENCE_S if is_young else self._window_s, SILENT_INTERVALS * self.interval_s)
            self._is_silent |= self._due_s > limit_s
        else:
            self._is_silent |= self.missed > self._limit and self._due_s > max(self._window_s, LEAST_SILENCE_S)
        return self._is_silent

    def note_missing(self) -> None:
        """Count a NaN. It shows when readings are due, which a new process would otherwise have to wait for."""
        self._announced += 1

    def continue_pause(self, missed: float) -> None:
        """Count most of a predecessor's last pause, so that a restart does not delay the alarm much."""
        self.missed = max(self.missed, min(missed, 0.75 * MISSED_READINGS))

    @property
    def _limit(self) -> float:
        return max(MISSED_READINGS, 2 * self.longest_gap)

    def _plausible_pause_s(self) -> float:
        """Return the longest pause that the first few pauses do not rule out.

        After n random pauses that add up to T, the next pause exceeds x with the probability (1 + x / T) ** -n.
        """
        pauses_s = self._pauses_s
        if not pauses_s:
            return LONGEST_FIRST_S
        if len(pauses_s) == PAUSES or (len(pauses_s) > 2 and max(pauses_s) < 1.2 * min(pauses_s)):
            return 0.0
        return min(sum(pauses_s) * (FIRST_CHANCE ** (-1 / len(pauses_s)) - 1), LONGEST_FIRST_S)

    def _end_pause(self, now: float, arrivals: int) -> None:
        if self._has_readings:
            self._pauses_s.append(self.pause_s)
            # Two long pauses in a row are a new interval.
            self.interval_s = max(median_high(self._pauses_s), min(list(self._pauses_s)[-2:]))
            self._readings += arrivals - self._readings / MEMORY
            self._span_s += self.pause_s - self._span_s / MEMORY
        self.longest_gap *= 0.5 ** (self.pause_s / FORGET_S)
        if self._has_readings and (not self._is_silent or now - self.pause_s - self._silent_at < BURSTS_S):
            self.longest_gap = max(self.longest_gap, min(self.missed, 4 * self._limit))
        if self._is_silent:
            self._silent_at = now
        self._has_readings = True
        self._announced = 0
        self._is_silent = False
        self.pause_s = 0.0
        self._due_s = 0.0
        self.missed = 0.0

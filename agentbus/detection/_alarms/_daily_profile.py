"""Remember what a quantity usually is at each time of day."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from math import floor, isnan, nan
from statistics import median

SLOT_S = 1800.0
DAY = 48
WEEK = 7 * DAY
SLOTS = WEEK + DAY
MAX_GAP = 3
"""A slot without readings takes the mean of an earlier slot that is at most this many slots away."""


class DailyProfile:
    """The means of the half hours of the last week, in a ring buffer. NaN stands for an unknown value."""

    def __init__(self) -> None:
        self._means = array("d", [nan]) * SLOTS
        self._slot = 0  # the number of the half hour that is being filled
        self._first_own: int | None = None  # Earlier slots come from a stored profile.
        self._count = 0  # the readings in that slot
        self._usual = [nan] * 3  # for the previous, the current and the next slot

    def expected(self, timestamp_s: float) -> float:
        """Move to this time, and return the value that the earlier days suggest."""
        slot = floor(timestamp_s / SLOT_S)
        if self._first_own is None or not -DAY < slot - self._slot < SLOTS:
            self._first_own = slot
        if not self._slot - DAY < slot <= self._slot:
            self._move_to(slot)
        offset = timestamp_s / SLOT_S - slot - 0.5
        current, neighbor = self._usual[1], self._usual[2 if offset > 0 else 0]
        return current if isnan(neighbor) else current + abs(offset) * (neighbor - current)

    def learn(self, value: float) -> None:
        """Add a reading for the time of the last call of `expected`."""
        mean = self._means[self._slot % SLOTS] if self._count else 0.0
        self._count += 1
        self._means[self._slot % SLOTS] = mean + (value - mean) / self._count

    def forget_since(self, timestamp_s: float) -> None:
        for slot in range(max(floor(timestamp_s / SLOT_S), self._slot - DAY), self._slot + 1):
            self._means[slot % SLOTS] = nan
        self._count = 0

    def export(self) -> tuple[int, list[float]]:
        """Return the current slot, and the means up to it, oldest first."""
        return self._slot, [self._means[(self._slot + 1 + position) % SLOTS] for position in range(SLOTS)]

    def inherit(self, last_slot: int, means: Sequence[float], scale: float) -> None:
        """Copy the missing means that precede this process's first reading."""
        for slot in self._inherited():
            if 0 <= last_slot - slot < SLOTS and isnan(self._means[slot % SLOTS]):
                self._means[slot % SLOTS] = scale * means[slot - last_slot - 1]
        self._look_up()

    def scale(self, factor: float) -> None:
        self._means = array("d", [factor * each for each in self._means])
        self._count = 0
        self._look_up()

    def _inherited(self) -> range:
        return range(self._slot - SLOTS + 1, min(self._first_own or 0, self._slot))

    def _move_to(self, slot: int) -> None:
        outdated = min(slot - self._slot, SLOTS) if slot > self._slot else SLOTS
        for age in range(outdated):
            self._means[(slot - age) % SLOTS] = nan
        self._slot = slot
        self._count = 0
        if outdated == 1:
            self._usual = [*self._usual[1:], self._usual_at(slot + 1)]
        else:
            self._look_up()

    def _look_up(self) -> None:
        self._usual = [self._usual_at(self._slot + offset) for offset in (-1, 0, 1)]

    def _usual_at(self, slot: int) -> float:
        days = [self._mean_at(slot - age) for age in range(DAY, WEEK + 1, DAY)]
        usual = median([mean for mean in days if not isnan(mean)] or [nan])
        # A much quieter day a week ago was probably a weekend.
        return days[-1] if 0 <= days[-1] < 0.6 * usual else usual

    def _mean_at(self, slot: int) -> float:
        oldest = slot - MAX_GAP
        while isnan(mean := self._means[slot % SLOTS]) and slot > oldest:
            slot -= 1
        return mean

"""Record the lowest and the highest level of a stream in each 20 minutes of the last three weeks."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from math import floor, isnan, nan
from typing import NamedTuple

SLOT_S = 1200.0
DAY = 72
WEEK = 7 * DAY
SLOTS = 3 * WEEK + DAY // 3
"""The extra hours hold the approach to the current time of day, three weeks ago."""
STRAY_READINGS, STRAY_SLOTS = 3, 3
"""A leap in time counts after this many readings. If it erases the archive, they must also span this many slots."""


class LevelRange(NamedTuple):
    low: float
    high: float

    def nearest(self, level: float) -> float:
        return min(max(level, self.low), self.high)

    def scaled(self, factor: float) -> LevelRange:
        return LevelRange(factor * self.low, factor * self.high)

    def distance(self, level: float) -> float:
        return abs(level - self.nearest(level))


class LevelArchive:
    """The levels of one stream. Slots are numbered from 1970, and NaN stands for an unknown level.

    Attributes:
        slot: The slot that is being filled.
        first_own: The slot of this process's first reading. Earlier slots come from a stored profile.
        lows, highs: The levels of the slots, oldest first. They are empty until the first reading.
        strays: How many readings in a row were ignored, because their clock may be wrong.
    """

    def __init__(self) -> None:
        self.slot = 0
        self.first_own = 0
        self.lows = array("d")
        self.highs = array("d")
        self.strays = 0
        self._stray_slot = 0  # the slot of the first of those readings

    @property
    def known_days(self) -> int:
        return (len(self.lows) - sum(map(isnan, self.lows))) // DAY

    def add(self, timestamp_s: float, level: float, interval_s: float) -> None:
        """Add a level. On a slow stream, the level also fills the slots since the previous reading."""
        slot = floor(timestamp_s / SLOT_S)
        steps = slot - self.slot
        erases = not -DAY <= steps < SLOTS
        if (erases or steps > STRAY_SLOTS + 2 * interval_s / SLOT_S) and self.known_days:
            if not self.strays:
                self._stray_slot = slot
            if self.strays < STRAY_READINGS or (erases and abs(slot - self._stray_slot) < STRAY_SLOTS):
                self.strays += 1
                return
        self.strays = 0
        if erases or not self.lows:
            self.lows = array("d", [nan]) * (SLOTS - 1) + array("d", [level])
            self.highs = self.lows[:]
            self.slot = self.first_own = slot
        elif steps > 0:
            skipped = level if steps <= 2 + interval_s / SLOT_S else nan
            for levels in (self.lows, self.highs):
                del levels[:steps]
                levels.extend([skipped] * (steps - 1) + [level])
            self.slot = slot
        elif level < self.lows[-1]:
            self.lows[-1] = level
        elif level > self.highs[-1]:
            self.highs[-1] = level

    def around(self, age: int, before: int, after: int) -> list[LevelRange]:
        """Return the known slots around the slot that is `age` slots old."""
        part = _positions(age, before, after)
        return [LevelRange(*each) for each in zip(self.lows[part], self.highs[part], strict=True) if not isnan(each[0])]

    def envelope(self, age: int, reach: int) -> LevelRange | None:
        """Return the range of the slots within `reach` of an earlier slot, or None if any of them is unknown."""
        part = _positions(age, reach, reach)
        lows = self.lows[part]
        return LevelRange(min(lows), max(self.highs[part])) if lows and not isnan(sum(lows)) else None

    def middles(self, step: int = 1) -> list[float]:
        """Return the middle of every `step`-th slot, newest first."""
        return [(low + high) / 2 for low, high in zip(self.lows[::-step], self.highs[::-step], strict=True)]

    def inherit(self, last_slot: int, lows: Sequence[float], highs: Sequence[float], scale: float) -> None:
        """Copy the missing slots of a stored archive that precede this process's first reading."""
        shift = self.slot - last_slot
        for position in range(max(0, -shift), min(self._inherited, SLOTS - shift)):
            if isnan(self.lows[position]):
                self.lows[position] = scale * lows[position + shift]
                self.highs[position] = scale * highs[position + shift]

    def scale(self, factor: float) -> None:
        """Multiply the levels before the current slot."""
        for levels in (self.lows, self.highs):
            levels[:-1] = array("d", [factor * each for each in levels[:-1]])

    @property
    def _inherited(self) -> int:
        return max(0, SLOTS - 1 - (self.slot - self.first_own))


def _positions(age: int, before: int, after: int) -> slice:
    return slice(max(0, SLOTS - 1 - age - before), max(0, SLOTS - age + after))

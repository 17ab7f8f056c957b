"""Predict the normal mean and the rate of readings from the last three weeks. This module does no I/O.

Unlike the `LevelArchive`, whose slots it shares, this history keeps faults apart from the normal means. An outage
therefore hides no later outage at the same time. A departure becomes part of the schedule only if it keeps recurring.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from itertools import combinations
from math import ceil, isnan, nan
from statistics import fmean, median
from typing import NamedTuple

from ._level_archive import DAY, SLOT_S, SLOTS, WEEK
from ._noise import TINY, NoiseModel
from ._schedule import DAYS, DAYS_IN_A_ROW, SLOW_S, WEEKS, recurs_daily

START_SLOTS = 2
"""The starts of a weekly departure may differ by this many slots."""
LONG_SLOTS = DAY // 4
"""The first hours of a longer weekly departure may have become normal, so that it starts later today."""


class SlotSeries(NamedTuple):
    """One value for each slot, oldest first. NaN stands for an unknown value.

    Attributes:
        means: The mean of the normal readings. During a fault, it is the mean that was expected.
        counts: The number of readings.
        departures: The level of a departure from the normal range, which is negated for a fall.
    """

    means: array[float]
    counts: array[float]
    departures: array[float]


class Expectation(NamedTuple):
    """The range of the normal mean around one time, its typical value, and the number of readings behind them."""

    low: float
    high: float
    typical: float
    readings: float


class SlotMean(NamedTuple):
    mean: float
    readings: float


def unknown_series() -> SlotSeries:
    return SlotSeries(*(array("d", [nan]) * SLOTS for _ in SlotSeries._fields))


class SlotHistory:
    """The past of one stream. An age is a number of slots before the current `slot`."""

    def __init__(self, slot: int) -> None:
        self.slot = slot
        self.first_own = slot  # Earlier slots come from a stored profile.
        self.series = unknown_series()
        self.series.counts[-1] = 0.0
        self._learning = slot  # the slot of the last learned mean
        self._weight = 0  # the number of readings in that mean
        self._growth: dict[int, float] = {}  # for each age in WEEKS, the factor by which the stream has grown since

    @property
    def knows_two_days(self) -> bool:
        return sum(not isnan(self.series.means[-1 - age]) for age in DAYS) >= 2

    def move_to(self, slot: int) -> None:
        steps = min(slot - self.slot, SLOTS)
        for values, filler in zip(self.series, (nan, 0.0, nan), strict=True):
            del values[:steps]
            values.extend([filler] * steps)
        if slot // (DAY // 4) != self.slot // (DAY // 4):
            self._growth = {}
        self.slot = slot

    def learn(self, timestamp_s: float, mean: float, readings: int) -> None:
        """Add a normal mean. The calls may lag behind the current slot."""
        slot = min(self.slot, max(self._learning, int(timestamp_s // SLOT_S), self.slot - DAY))
        means, position = self.series.means, slot - self.slot - 1
        self._weight = readings + (self._weight if slot == self._learning else 0)
        known = means[position] if self._weight > readings else mean
        means[position] = known + (mean - known) * readings / self._weight
        self._learning = slot

    def inherit(self, last_slot: int, stored: SlotSeries, scale: float) -> None:
        """Copy the missing slots of a stored history, up to this process's first reading."""
        shift, first = self.slot - last_slot, SLOTS - 1 - (self.slot - self.first_own)
        for own, values, factor in zip(self.series, stored, (scale, 1.0, scale), strict=True):
            for position in range(max(0, -shift), min(first + 1, SLOTS - shift)):
                if isnan(own[position]) or (own is self.series.counts and position < first and not own[position]):
                    own[position] = factor * values[position + shift]
        for position in range(max(0, SLOTS - shift), first):  # No process had a reading in between.
            if isnan(self.series.counts[position]):
                self.series.counts[position] = 0.0
        self._growth = {}

    def scale(self, factor: float) -> None:
        for values in (self.series.means, self.series.departures):
            values[:] = array("d", [factor * each for each in values])

    def weekly_mean(self) -> float:
        return fmean([each for each in self.series.means[-WEEK:] if not isnan(each)] or [0.0])

    def weekly(self, interval_s: float, noise: NoiseModel) -> Expectation | None:
        """Return what this time of the week usually has, or None in the first week."""
        reach = _reach(interval_s)
        weeks = [self._around(age, reach, self._growth_since(age)) for age in WEEKS]
        weeks = [
            week if any(week) else self._departed(age, reach, weeks) for age, week in zip(WEEKS, weeks, strict=True)
        ]
        known = sum(map(any, weeks))
        if not known:
            return None
        columns = [[each for each in column if each] for column in zip(*weeks, strict=True)]
        bounds = list[SlotMean]()
        for column, days in zip(columns, self._day_columns(reach), strict=True):
            # A week may have had a spike, or a fault that was not found. The recent days stand in for a missing week.
            votes = [*column, sorted(days)[len(days) // 2]] if days and (known == 1 or len(column) == 2) else column
            bounds += [sorted(votes)[1]] if len(votes) == len(WEEKS) else votes
        return _expectation(bounds, columns, noise)

    def daily(self, interval_s: float, noise: NoiseModel, *, most_days: bool) -> Expectation | None:
        """Return the range of all the recent days at this time, or that of most of them."""
        columns = self._day_columns(_reach(interval_s))
        medians = [sorted(column)[len(column) // 2] for column in columns if column]
        bounds = medians if most_days else [each for column in columns for each in column]
        return _expectation(bounds, columns, noise) if bounds else None

    def today(self, noise: NoiseModel) -> Expectation | None:
        """Return the range of the last day."""
        slots = list(filter(None, self._around(DAY // 2 + 1, DAY // 2, 1.0)))
        return _expectation(slots, [slots], noise) if slots else None

    def readings_per_s(self, slot: int, interval_s: float) -> float | None:
        """Return a cautious estimate of the normal rate of readings around a slot, or None on the first day."""
        width = min(max(1, ceil(4 * interval_s / SLOT_S)), DAY // 2)
        reach, rates = _reach(min(interval_s, SLOT_S)), list[float]()
        for offset in range(-reach, reach + 1):
            age = self.slot - slot + offset * width
            weeks, days = (self._mean_counts([age + each for each in ages], width) for ages in (WEEKS, DAYS[:-1]))
            if not weeks and not days:
                return None
            if len(weeks) == 2 and days:
                weeks.append(median(days))
            rate = median(weeks) if len(weeks) == len(WEEKS) else min(weeks or days)
            # A pause that has occurred on each of the last days is a new schedule.
            rates.append(min(rate, max(days[:DAYS_IN_A_ROW], default=rate)))
        return min(rates) / SLOT_S

    def is_scheduled(self, departure: float, interval_s: float) -> bool:
        """Return whether enough earlier days had a departure of at least half this size at about this time."""
        reach = _reach(interval_s)

        def matches(age: int) -> list[int]:
            ages = range(age - reach, min(age + reach + 1, SLOTS))
            return [each for each in ages if _explains(self.series.departures[-1 - each], departure)]

        # Two outages that merely overlap are no weekly pause.
        starts = [self._start_of(found[-1], departure) - age for age in WEEKS if (found := matches(age))]
        today = self._start_of(0, departure)
        is_weekly = any(
            abs(first - second) <= START_SLOTS and (abs(first - today) <= START_SLOTS or first > LONG_SLOTS)
            for first, second in combinations(starts, 2)
        )
        return is_weekly or recurs_daily(lambda age: bool(matches(age)))

    def departed_s(self, span_s: float) -> float:
        """Return for how much of the last `span_s` a departure was evident."""
        return SLOT_S * sum(not isnan(each) for each in self.series.departures[-1 - ceil(span_s / SLOT_S) :])

    def _start_of(self, age: int, departure: float) -> int:
        """Return the age of the first slot of an earlier departure in the same direction."""
        departures = self.series.departures
        while age + 1 < SLOTS and departures[-2 - age] * (1 if departure > 0 else -1) > 0:
            age += 1
        return age

    def _around(self, age: int, reach: int, growth: float) -> list[SlotMean | None]:
        means, counts, _ = self.series
        return [
            SlotMean(growth * means[-1 - each], max(1.0, counts[-1 - each]))
            if 0 <= each < SLOTS and not isnan(means[-1 - each])
            else None
            for each in range(age - reach, age + reach + 1)
        ]

    def _departed(self, age: int, reach: int, weeks: list[list[SlotMean | None]]) -> list[SlotMean | None]:
        """A departure in the first weeks may be a busy Saturday. It counts as normal if another week agrees with it."""
        level, readings = abs(self.series.departures[-1 - age]), max(1.0, self.series.counts[-1 - age])
        departed = abs(self.series.departures[-1 - (WEEK if age > WEEK else 2 * WEEK)])
        others = [each.mean for week in weeks if (each := week[reach])] or [departed]
        agrees = all(each / 2 <= level <= 2 * each for each in others)
        return [SlotMean(level, readings) if agrees and not offset else None for offset in range(-reach, reach + 1)]

    def _day_columns(self, reach: int) -> list[list[SlotMean]]:
        days = [self._around(age, reach, 1.0) for age in DAYS[:-1]]
        return [[each for each in column if each] for column in zip(*days, strict=True)]

    def _mean_counts(self, ages: Sequence[int], width: int) -> list[float]:
        ends = [SLOTS - age + width // 2 for age in ages]
        totals = [sum(self.series.counts[end - width : end]) for end in ends if width <= end < SLOTS]
        return [each / width for each in totals if not isnan(each)]

    def _growth_since(self, age: int) -> float:
        """Compare the last week with an earlier week. The median of the days ignores a single unusual day."""
        if age not in self._growth:
            means, ratios = self.series.means, list[float]()
            for end in range(SLOTS, max(SLOTS - WEEK, age + DAY - 1), -DAY):
                pairs = zip(means[end - DAY : end], means[end - DAY - age : end - age], strict=True)
                known = [pair for pair in pairs if not isnan(sum(pair))]
                later, earlier = (sum(pair[side] for pair in known) for side in (0, 1))
                if len(known) > DAY // 6 and earlier / 10 < later < 10 * earlier:
                    ratios.append(later / earlier)
            fallback = self._growth_since(age - WEEK) * self._growth_since(WEEK) if age > WEEK else 1.0
            self._growth[age] = median(ratios) if len(ratios) >= DAYS_IN_A_ROW else fallback
        return self._growth[age]


def _reach(interval_s: float) -> int:
    """Return how many slots on each side count. A fast stream notices a schedule that is a few minutes late."""
    return 2 if interval_s < SLOW_S else min(ceil(0.95 * interval_s / SLOT_S), DAY // 4)


def _explains(earlier: float, departure: float) -> bool:
    return 2 * earlier >= departure > 0 or 2 * departure - TINY <= earlier < 0


def _expectation(bounds: list[SlotMean], columns: list[list[SlotMean]], noise: NoiseModel) -> Expectation:
    """Return the range of `bounds`, less what their noise explains."""
    slots = [each for column in columns for each in column]
    readings = sum(each.readings for each in slots)
    pooled = sum(each.mean * each.readings for each in slots) / readings
    low = min(each.mean + 1.5 * noise.error(min(pooled, each.mean + noise.unit), each.readings) for each in bounds)
    high = max(each.mean - 1.5 * noise.error(max(pooled, each.mean), each.readings) for each in bounds)
    typical = fmean(each.mean for each in columns[len(columns) // 2] or slots)
    # An empty slot is noise only if few events were expected in it.
    if not min(bounds).mean and pooled * min(each.readings for each in slots) >= 5 * noise.unit:
        low = 0.0
    return Expectation(min(low, pooled), max(high, pooled), typical, readings)

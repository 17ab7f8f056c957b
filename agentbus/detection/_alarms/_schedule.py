"""Decide whether a stream usually behaves like this at the current time of day or week. This module does no I/O.

A nightly backup is a level shift, and a weekend is an outage, unless they are compared with earlier days. The detectors
therefore consult the schedule before they raise an alarm. A behavior is scheduled if it occurred at about this time on
each of the last three days, on four of the last seven days, or in two of the last three weeks.

The archive includes faults, because nothing else distinguishes a new job from a fault. The other days outvote them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import pairwise
from math import ceil, exp, isnan, log, nan
from statistics import median, median_low

from ._level_archive import DAY, SLOT_S, WEEK, LevelArchive, LevelRange

DAYS = range(DAY, WEEK + 1, DAY)
WEEKS = range(WEEK, 3 * WEEK + 1, WEEK)
"""The ages of the slots with the current time of day, and with the current time of the week."""
DAYS_IN_A_ROW, DAYS_OF_A_WEEK, WEEKS_OF_THREE = 3, 4, 2
SLOW_S = 100.0
SLOW_MEDIAN, FAST_MEDIAN = 3, 7
"""The number of readings whose median is the level, for intervals from `SLOW_S` upwards and for shorter intervals."""
LAG = 8
"""The detectors notice a change up to this many readings late."""
MAX_SCALE = 1e4
"""Levels that differ by more than this factor are not comparable."""
SURVEY_SLOTS, SURVEY_STEP = DAY // 2 + 1, 4
"""How often the statistics of the whole archive are renewed, and the distance between the slots that they use."""


class StreamSchedule:
    """Compares one stream with its earlier days.

    Attributes:
        values: The latest readings.
        level: Their median.
        usual: The range of levels around this time of the week, or None in the first week.
        idle_level: The level that the stream exceeds for 85% of the time.
        is_signed: Whether the stream has clearly negative levels, so that ratios mean nothing.
    """

    def __init__(self) -> None:
        self.archive = LevelArchive()
        self.values: deque[float] = deque(maxlen=FAST_MEDIAN)
        self.level = nan
        self.timestamp_s = nan
        self.is_slow = False
        self.usual: LevelRange | None = None
        self.idle_level = 0.0
        self.is_signed = False
        self._times_s: deque[float] = deque(maxlen=FAST_MEDIAN + 1)
        self._interval_s = 0.0
        self._growth: dict[int, float] = {}  # for each age in WEEKS, the factor by which the stream has grown since
        self._surveyed_slot = 0
        self._scatter: float | None = None  # This and the next field are cached for the current slot.
        self._rests: bool | None = None

    def add(self, timestamp_s: float, value: float) -> None:
        self.timestamp_s = timestamp_s
        self._times_s.append(timestamp_s)
        self.values.append(value)
        slot = self.archive.slot
        if len(self.values) < FAST_MEDIAN or timestamp_s // SLOT_S != slot:
            steps_s = [abs(later - earlier) for earlier, later in pairwise(self._times_s)]
            self._interval_s = min(median_low(steps_s or [0.0]), SLOT_S * DAY / LAG)
            self.is_slow = self._interval_s >= SLOW_S
        recent = sorted(list(self.values)[-SLOW_MEDIAN:] if self.is_slow else self.values)
        self.level = recent[len(recent) // 2]
        self.archive.add(timestamp_s, self.level, self._interval_s)
        if self.archive.slot != slot:
            self.refresh(survey=abs(self.archive.slot - self._surveyed_slot) >= SURVEY_SLOTS)

    def refresh(self, *, survey: bool) -> None:
        """Renew what is derived from the archive. With `survey`, also renew the statistics of all three weeks."""
        if survey:
            self._survey()
        self.usual = self._usual_range()
        self._scatter = None
        self._rests = None

    def expects_jump(self, before: float, after: float) -> bool:
        """Return whether a jump is scheduled, or returns to the usual level, as when a job has run longer."""
        usual, size = self.usual, abs(after - before)
        if usual and usual.distance(before) > max(size, abs(after)) / 2 and usual.distance(after) < size / 10:
            return True
        return self._recurs(lambda age: size <= self._largest_jump(age, before, is_rise=after > before))

    def reaches(self, level: float, *, upwards: bool) -> bool:
        """Return whether the stream usually gets at least this high, or this low, at about this time."""

        def has_reached(age: int) -> bool:
            growth = self._growth.get(age, 1.0)
            slots = self.archive.around(age, self._slots(1) + self._slots(LAG), self._slots(1))
            return any(growth * high >= level if upwards else growth * low <= level for low, high in slots)

        return self._recurs(has_reached)

    def expects_rest(self) -> bool:
        """Return whether the stream is usually constant at about this time."""

        def has_rested(age: int) -> bool:
            length = self._slots(LAG)
            slots = self.archive.around(age, length + 2, 2)
            runs = (slots[start : start + length] for start in range(len(slots) - length + 1))
            return any(len({level for each in run for level in each}) == 1 for run in runs)

        if self._rests is None:
            self._rests = self._recurs(has_rested)
        return self._rests

    def scatter(self) -> float:
        """Return the factor by which levels like the usual level commonly differ from one week to the next."""
        if self._scatter is None:
            low, high = self.usual or (0.0, 0.0)
            growth, least = self._growth.get(WEEK, 1.0), high / 100
            middles = self.archive.middles()
            errors = {
                age: log(max(later, least)) - log(growth * earlier)
                for age, (later, earlier) in enumerate(zip(middles, middles[WEEK:], strict=False))
                if least > 0 and max(low / 2, least) < growth * earlier < 2 * high and not isnan(later)
            }
            # A lasting step causes a week of errors, but they are the same from day to day.
            changes = [error - errors[age + DAY] for age, error in errors.items() if age + DAY in errors]
            sizes = [
                sorted(map(abs, each))[2 * len(each) // 3] for each in (errors.values(), changes) if len(each) > LAG
            ]
            self._scatter = exp(min(*sizes, 10.0)) if sizes else 1.0
        return self._scatter

    def _recurs(self, has_occurred: Callable[[int], bool]) -> bool:
        """Return whether enough earlier days had a behavior. The function receives the age of a slot."""
        weeks = sum(map(has_occurred, WEEKS))
        if weeks >= WEEKS_OF_THREE:
            return True
        if not recurs_daily(has_occurred):
            return False
        # An established behavior that has always skipped this day of the week is not expected today.
        skips_today = not weeks and len(self._envelopes(WEEKS, self._slots(LAG))) >= WEEKS_OF_THREE
        return not skips_today or sum(has_occurred(WEEK + age) for age in DAYS) < DAYS_OF_A_WEEK

    def _slots(self, readings: int) -> int:
        """Return the number of slots that these readings take. A slightly late timer does not add a slot."""
        return max(1, ceil(0.95 * readings * self._interval_s / SLOT_S))

    def _survey(self) -> None:
        archive = self.archive
        self._surveyed_slot = archive.slot
        middles = archive.middles(SURVEY_STEP)
        known = sorted(each for each in middles if not isnan(each))
        outliers = len(known) // 200
        self.idle_level = known[len(known) * 15 // 100]
        self.is_signed = known[outliers] < -0.05 * known[-1 - outliers]
        self._growth = {}
        for age in () if self.is_signed else WEEKS:
            pairs = zip(middles[: WEEK // SURVEY_STEP], middles[age // SURVEY_STEP :], strict=False)
            ratios = [later / earlier for later, earlier in pairs if earlier / MAX_SCALE < later < earlier * MAX_SCALE]
            # One day of faults must not decide the median.
            is_known = SURVEY_STEP * len(ratios) >= DAY and SURVEY_STEP * len(known) > age + 3 * DAY
            self._growth[age] = median(ratios) if is_known else self._growth.get(age - WEEK, 1.0)

    def _usual_range(self) -> LevelRange | None:
        reach = self._slots(1)
        ranges = self._envelopes(WEEKS, reach)
        if len(ranges) == 1 and (days := self._envelopes(DAYS[:-1], reach)):  # The only week may have had a fault.
            ranges.append(_median_range(days))
        if len(ranges) < 2:
            return None
        lows, highs = sorted([each.low for each in ranges]), sorted([each.high for each in ranges])
        return LevelRange(lows[-2], highs[1])  # the medians of three ranges, or the union of two

    def _envelopes(self, ages: Sequence[int], reach: int) -> list[LevelRange]:
        envelope, growth = self.archive.envelope, self._growth
        return [each.scaled(growth.get(age, 1.0)) for age in ages if (each := envelope(age, reach))]

    def _largest_jump(self, age: int, before: float, *, is_rise: bool) -> float:
        """Return the size of the largest jump from the level `before` that an earlier day explains."""
        reach, span = self._slots(1), self._slots(LAG // 2)
        slots = self.archive.around(age, reach + self._slots(LAG), reach)
        if not slots:
            return 0.0
        move = max(_moves(slots, span, is_rise=is_rise))
        # A job may be twice as large as it was, but the noise and the slope of a daily cycle get little tolerance.
        background = median(_moves(self.archive.around(age, 6 * span, 6 * span), span, is_rise=is_rise))
        size = 1.2 * move + max(0.0, move - 2 * background)
        highs = [each.high for each in slots]
        start = min(highs) if is_rise else max(highs)
        is_scalable = start > move / 20 and not self.is_signed
        return size * max(1.0, before / start if is_scalable else self._growth.get(age, 1.0))


def recurs_daily(has_occurred: Callable[[int], bool]) -> bool:
    days = list(map(has_occurred, DAYS))
    return all(days[:DAYS_IN_A_ROW]) or sum(days) >= DAYS_OF_A_WEEK


def _median_range(ranges: Sequence[LevelRange]) -> LevelRange:
    return LevelRange(*map(median, zip(*ranges, strict=True)))


def _moves(slots: Sequence[LevelRange], span: int, *, is_rise: bool) -> list[float]:
    """Return for each slot the largest rise or fall that starts in it, and ends at most `span` slots later."""
    return [
        max(end.high - start.low if is_rise else start.high - end.low for end in slots[at : at + span + 1])
        for at, start in enumerate(slots)
    ]

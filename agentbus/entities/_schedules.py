"""Checks the time arguments of `EntityContext.remind`, and calculates the occurrences of a series.

Every occurrence follows from the schedule alone, and not from the time at which a handler ran, so a series cannot
drift. Cron expressions are evaluated by cronsim, and daylight saving time is treated as in Debian's cron.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache
from math import floor, inf
from numbers import Real
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from ..errors import ConfigurationError
from ._model import Schedule

MIN_DELAY_S = 0.001
"""A reminder that sets itself again must move the key's time, or the key would never reach its next event."""
START_GRACE_S = 10.0
"""A series that started this recently gets its first call, because a sender's "now" has passed when it is handled."""
MAX_CRON_LENGTH = 256
_CRON_REMEDY = (
    "Write the minute, hour, day, month and weekday, as in '30 2 * * MON-FRI'. To end a range on Sunday, use 7."
)
_LARGEST_STEPS = (60, 24, 31, 12, 7)


@dataclass(slots=True)
class ReminderTiming:
    """The time arguments of `EntityContext.remind`. The methods raise `ConfigurationError` for invalid arguments."""

    after_s: object
    at: object
    every_s: object
    cron: object
    timezone: object

    def resolve(self, now_s: float) -> tuple[float, Schedule | None]:
        """Return the first due time after `now_s`, and the schedule if the reminder repeats."""
        if self.cron is not None:
            return self._resolve_cron(now_s)
        if self.timezone is not None:
            raise ConfigurationError("remind: timezone= applies only to cron=. Add cron=, or remove timezone=.")
        start_s = self._start_s(now_s)
        if self.every_s is not None:
            every_s = _seconds("every_s", self.every_s)
            if every_s < MIN_DELAY_S:
                raise ConfigurationError(f"remind: every_s={every_s!r} is too short. Pass at least {MIN_DELAY_S} s.")
            schedule = Schedule(start_s=now_s + every_s if start_s is None else start_s, every_s=every_s)
            if schedule.start_s <= now_s < schedule.start_s + min(START_GRACE_S, every_s - MIN_DELAY_S):
                return now_s + MIN_DELAY_S, schedule
            return next_occurrence(schedule, now_s), schedule
        if start_s is None:
            raise ConfigurationError("remind: the reminder has no time. Pass after_s=, at=, every_s= or cron=.")
        return max(start_s, now_s + MIN_DELAY_S), None

    def _start_s(self, now_s: float) -> float | None:
        if self.at is None:
            return None if self.after_s is None else now_s + max(_seconds("after_s", self.after_s), MIN_DELAY_S)
        if self.after_s is not None:
            raise ConfigurationError("remind: at= cannot be combined with after_s=. Remove one of them.")
        if not isinstance(self.at, datetime) or self.at.utcoffset() is None:
            raise ConfigurationError(
                f"remind: at={self.at!r:.80} is not a datetime with a time zone. Pass a value such as "
                "datetime(2030, 1, 31, 9, tzinfo=ZoneInfo('Europe/Berlin'))."
            )
        return self.at.timestamp()

    def _resolve_cron(self, now_s: float) -> tuple[float, Schedule]:
        if (self.after_s, self.at, self.every_s) != (None, None, None):
            raise ConfigurationError("remind: cron= cannot be combined with after_s=, at= or every_s=. Remove those.")
        try:
            schedule = cron_schedule(
                self.cron, "UTC" if self.timezone is None else self.timezone, "Use every_s= instead."
            )
            return next_occurrence(schedule, now_s), schedule
        except ConfigurationError as error:
            raise ConfigurationError(f"remind: {error}") from None


def cron_schedule(cron: object, timezone: object, step_remedy: str) -> Schedule:
    """Check the form of an expression. `next_occurrence` finds the other errors. Both raise `ConfigurationError`."""
    # Libraries disagree on the meaning of a sixth field, and cronsim would ignore daylight saving time with it.
    if not isinstance(cron, str) or len(cron.split()) != 5:
        raise ConfigurationError(f"cron={cron!r:.80} does not have five fields. {_CRON_REMEDY}")
    if len(cron) > MAX_CRON_LENGTH:
        raise ConfigurationError(f"cron= exceeds {MAX_CRON_LENGTH} characters. Use ranges or steps.")
    for field, largest in zip(cron.split(), _LARGEST_STEPS, strict=True):
        if any(int(step) > largest for step in re.findall("/([0-9]+)", field)):
            raise ConfigurationError(f"the step in {field!r} exceeds its cron field. {step_remedy}")
    return Schedule(cron=cron, timezone=str(timezone))


def _seconds(name: str, value: object) -> float:
    if not isinstance(value, Real) or not -inf < float(value) < inf:
        raise ConfigurationError(f"remind: {name}={value!r} is invalid. Pass a finite number of seconds.")
    return float(value)


def next_occurrence(schedule: Schedule, after_s: float) -> float:
    """Return the first occurrence that is later than `after_s`."""
    if schedule.cron:
        return next(_cron_times(schedule, after_s))
    return schedule.start_s + _intervals_begun(schedule, after_s) * schedule.every_s


def count_occurrences(schedule: Schedule, first_s: float, until_s: float) -> tuple[int, float]:
    """Count the occurrences from the one at `first_s` up to `until_s`, and return the time of the next one too."""
    if schedule.cron:
        return _count_cron_times(schedule, first_s, until_s - until_s % 60)
    count = _intervals_begun(schedule, until_s) - _intervals_begun(schedule, first_s) + 1
    return count, next_occurrence(schedule, until_s)


def _intervals_begun(schedule: Schedule, time_s: float) -> int:
    """Return the number of occurrences up to and including `time_s`."""
    count = floor(max(0.0, time_s - schedule.start_s) / schedule.every_s)
    while schedule.start_s + count * schedule.every_s <= time_s:  # The division alone can be off by one.
        count += 1
    return count


@lru_cache(1024)  # Many keys usually share a schedule.
def _count_cron_times(schedule: Schedule, first_s: float, until_s: float) -> tuple[int, float]:
    numbered = enumerate(_cron_times(schedule, first_s), start=1)
    return next((count, time_s) for count, time_s in numbered if time_s > until_s)


def _cron_times(schedule: Schedule, after_s: float) -> Iterator[float]:
    start = datetime.fromtimestamp(after_s, _zone(schedule.timezone))
    try:
        if any(field.startswith("*") for field in schedule.cron.split()[:2]):
            times_s = _clock_matches(schedule.cron, start)
        else:
            times_s = (each.timestamp() for each in CronSim(schedule.cron, start))
        # While an hour is being repeated, both sources can return a time from the first pass through that hour.
        yield from (time_s for time_s in times_s if time_s > after_s)
    except CronSimError as error:
        raise ConfigurationError(f"cron={schedule.cron!r} is invalid ({error}). {_CRON_REMEDY}") from None
    raise ConfigurationError(f"cron={schedule.cron!r} matches no date. Check its day, month and weekday.")


def _clock_matches(cron: str, start: datetime) -> Iterator[float]:
    """Yield each time at which the local clock matches, in order.

    cronsim gets times without a zone. With a zone, it loses times or loops forever where the clocks change at midnight,
    by half an hour, or within an hour.
    """
    setback = timedelta(seconds=start.replace(fold=1).timestamp() - start.timestamp())
    second_pass_s = deque[float]()
    for local in CronSim(cron, start.replace(tzinfo=None) - setback):
        first_s, second_s = (local.replace(tzinfo=start.tzinfo, fold=fold).timestamp() for fold in (0, 1))
        while second_pass_s and second_pass_s[0] < first_s:
            yield second_pass_s.popleft()
        if first_s <= second_s:  # Otherwise, the clocks skip this time (PEP 495).
            yield first_s
        if first_s < second_s:
            second_pass_s.append(second_s)


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise ConfigurationError(
            f"the time zone {name!r:.80} is unknown. Use an IANA name in its exact case, such as 'UTC' or "
            "'Europe/Berlin'. For a new zone, upgrade the tzdata package."
        ) from None

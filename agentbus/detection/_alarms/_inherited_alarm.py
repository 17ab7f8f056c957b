"""Continue an open incident in a new process that could not find it by itself. This module does no I/O.

The `DepartureDetector` continues a large change. For a small shift, a negative value, a chosen detector or a stuck
sensor, the process knows only the incident's reading, and compares its own records with that.
"""

from __future__ import annotations

from collections import deque
from statistics import median

from ._deviation import STEP, severity_of
from ._level_shift import NORMAL_RECORDS, has_become_normal
from ._model import STUCK, Reading
from ._records import MeanRecord

VOTES = 3
"""The lead in records that confirms the alarm, or ends it before that. A confirmed alarm needs twice as many to end."""
RATED_RECORDS = 15
"""The severity is that of the median of this many records."""


class InheritedAlarm:
    """The alarm of an incident that has lasted for `age_s`.

    Attributes:
        reading, severity: The level of the fault, measured against the incident's usual range, because the process's
            own baseline is the fault. They change only in large steps.
    """

    def __init__(self, kind: str, reading: Reading, age_s: float) -> None:
        self.kind = kind
        self.reading = reading
        self.severity = self._severity(reading.value)
        self.is_confirmed = False
        self._levels: deque[float] = deque(maxlen=RATED_RECORDS)
        self._age_s = age_s
        self._doubt = VOTES
        self._records = 0
        self._first_s: float | None = None

    def lasts(self, record: MeanRecord) -> bool:
        """Count a record, and return whether the alarm may still apply."""
        value, low, high = self.reading
        if self.kind == STUCK:
            self._records += 1
            self.is_confirmed = self._records >= VOTES
            return record.mean == value
        usual = (low + high) / 2
        is_faulty = (record.mean - (value + usual) / 2) * (value - usual) > 0
        if is_faulty:
            self._rate(record.mean)
        self._doubt = max(0, self._doubt + (-1 if is_faulty else 1))
        self.is_confirmed |= not self._doubt
        self._records += 1
        self._first_s = record.timestamp_s if self._first_s is None else self._first_s
        lasted_s = abs(record.timestamp_s - self._first_s)
        earlier_records = self._age_s * self._records / lasted_s if lasted_s else 0
        is_normal = has_become_normal(min(NORMAL_RECORDS, self._records + int(earlier_records)), self._age_s + lasted_s)
        return self._doubt < 2 * VOTES and not is_normal

    def is_recovery(self, value: float) -> bool:
        """Return whether a value is close to the level before the fault."""
        faulty, low, high = self.reading
        usual = (low + high) / 2
        return abs(value - usual) <= max(high - low, min(abs(faulty - usual), abs(usual)) / 2)

    def _rate(self, mean: float) -> None:
        self._levels.append(mean)
        level = median(self._levels)
        if len(self._levels) == RATED_RECORDS and abs(self._severity(level)) > STEP * abs(self.severity):
            self.reading = self.reading._replace(value=level)
            self.severity = self._severity(level)

    def _severity(self, level: float) -> float:
        _, low, high = self.reading
        usual = (low + high) / 2
        return severity_of(level, usual, noise=(high - low) / 4)

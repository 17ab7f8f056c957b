"""Counts the starts and the slots of a limit, or of one of its tenants. Does no I/O, and has no clock.

A permit counts against a rate from its grant until one period after its holder has reported the start. No delay of a
message or a process can therefore put too many starts into one period. A token bucket has no such guarantee, because a
paused process uses its old permits together with the new permits of the others.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import ceil, floor, inf

from ._codec import LimitRecord

GROUPS = 200
"""Starts within this fraction of a period are counted together, which bounds the size of the record."""


@dataclass(slots=True)
class _StartGroup:
    first_s: float
    last_s: float
    count: int


class _StartWindow:
    """Allows `size` starts in any `period_s`."""

    def __init__(self, size: int, period_s: float) -> None:
        self.size = size
        self.period_s = period_s
        self.groups: deque[_StartGroup] = deque()
        self._total = 0

    def add(self, at_s: float, count: int) -> None:
        self._total += count
        if self.groups and at_s - self.groups[-1].first_s < self.period_s / GROUPS:
            self.groups[-1].last_s = at_s
            self.groups[-1].count += count
        else:
            self.groups.append(_StartGroup(at_s, at_s, count))

    def expire(self, now: float) -> None:
        while self.groups and self.groups[0].last_s + self.period_s <= now:
            self._total -= self.groups.popleft().count

    def due_s(self, wanted: int) -> float:
        """Return the time from which this many further starts are allowed."""
        excess = self._total + wanted - self.size
        if excess <= 0:
            return -inf
        for group in self.groups:
            excess -= group.count
            if excess <= 0:
                return group.last_s + self.period_s
        return inf


def _windows(rate: float | None, period_s: float) -> list[_StartWindow]:
    """A rate of 2.5 a second allows 2 starts in any 0.8 s, and 3 in any second. The longest window comes last."""
    if rate is None:
        return []
    if rate == floor(rate) or rate < 1:
        return [_StartWindow(ceil(rate), period_s * (ceil(rate) / rate))]
    return [_StartWindow(floor(rate), period_s * floor(rate) / rate), _StartWindow(ceil(rate), period_s)]


class PermitUsage:
    """The permits that count against one rate and one number of slots.

    Attributes:
        held: The permits that were granted, and have not ended.
        unstarted: How many of them have not started, as far as the keeper knows.
    """

    def __init__(self, rate: float | None, period_s: float, slots: int | None) -> None:
        self._windows = _windows(rate, period_s)
        self._slots = inf if slots is None else slots
        self.held = 0
        self.unstarted = 0

    def start(self, now: float) -> None:
        """Note the start of a granted permit."""
        self.unstarted -= 1
        for window in self._windows:
            window.add(now, 1)

    def expire(self, now: float) -> None:
        """Forget the starts that no longer count."""
        for window in self._windows:
            window.expire(now)

    @property
    def has_free_slot(self) -> bool:
        return self.held < self._slots

    @property
    def capacity(self) -> float:
        """The most permits that the rate can allow before another start is reported."""
        return self._windows[0].size - self.unstarted if self._windows else inf

    def due_s(self, wanted: int = 1) -> float:
        """Return the time from which the rate allows this many permits, or infinity if that depends on a report."""
        return max((window.due_s(self.unstarted + wanted) for window in self._windows), default=-inf)

    @property
    def unused_s(self) -> float:
        """The time from which none of the reported starts counts."""
        return max((each.groups[-1].last_s + each.period_s for each in self._windows if each.groups), default=-inf)

    def save(self, starts: LimitRecord.Starts, now: float) -> None:
        """Write the starts that still count."""
        for group in self._windows[-1].groups if self._windows else ():
            starts.ages_s.append(now - group.last_s)
            starts.counts.append(group.count)

    def load(self, starts: LimitRecord.Starts, written_s: float) -> None:
        """Add the starts of a record that was written no later than `written_s`."""
        for age_s, count in zip(starts.ages_s, starts.counts, strict=False):
            for window in self._windows:
                window.add(written_s - age_s, count)

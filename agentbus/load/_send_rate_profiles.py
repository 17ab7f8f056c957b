"""Send rates, which define when each message is due. This module does no I/O."""

from __future__ import annotations

import re
from dataclasses import dataclass
from math import sqrt

_RATE = re.compile(r"(\d+(?:\.\d+)?|\.\d+)(k?)(?:/s)?")


@dataclass(frozen=True, slots=True)
class SendRate:
    """A rate in messages per second, which changes linearly from `first` to `last`.

    Attributes:
        first, last: the rates at the start and at the end.
        duration_s: the length of the schedule.
    """

    first: float
    last: float
    duration_s: float

    @property
    def due(self) -> int:
        """The total number of scheduled messages."""
        return max(1, int((self.first + self.last) / 2 * self.duration_s))

    def when_s(self, number: int) -> float:
        """Return when a message is due, in seconds after the start. Messages are numbered from 0."""
        # The count after t seconds is first * t + slope / 2 * t**2. Solved for t in the form that also holds for a
        # slope of 0, and loses no digits near it.
        slope = (self.last - self.first) / self.duration_s
        root = sqrt(max(0.0, self.first**2 + 2 * slope * number))
        return 2 * number / (self.first + root) if number else 0.0

    def at(self, since_begin_s: float) -> float:
        """Return the rate at that time."""
        share = min(1.0, max(0.0, since_begin_s / self.duration_s))
        return self.first + (self.last - self.first) * share


def steady(rate: float, duration_s: float) -> SendRate:
    """Return a constant rate."""
    return SendRate(rate, rate, duration_s)


def shown(rate: float) -> str:
    """Format a rate for display."""
    return f"{rate:,.0f}" if rate >= 1000 or rate == int(rate) else f"{rate:.1f}" if rate >= 1 else f"{rate:.2g}"


def read_rate(text: str) -> tuple[float, float] | None:
    """Parse ``500``, ``100..5000`` or ``2k`` into the first and the last rate.

    Returns None for ``max``, which means as fast as possible. Raises `ValueError` with examples.
    """
    if text.strip().casefold() == "max":
        return None
    found = [_RATE.fullmatch(each.strip().casefold()) for each in text.split("..")]
    values = [float(each[1]) * (1000 if each[2] else 1) for each in found if each is not None]
    if len(values) != len(found) or len(values) > 2 or not max(values) or min(values) < 0:
        raise ValueError(
            f"{text!r} is not a rate. Write messages per second such as 500, a ramp such as 100..5000, or max"
        )
    return values[0], values[-1]

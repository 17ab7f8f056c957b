"""Parse and evaluate load test conditions such as ``p99>50ms``, ``errors>1%``, ``rate<480`` and ``backlog>100``."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Protocol

_UNITS = {"us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0}
_TESTS: dict[str, Callable[[float, float], bool]] = {
    ">=": operator.ge,
    "<=": operator.le,
    ">": operator.gt,
    "<": operator.lt,
}
_FORM = re.compile(
    r"(p\d+(?:\.\d+)?|max|errors|rate|backlog)\s*(>=|<=|>|<|=)\s*(\d+(?:\.\d+)?|\.\d+)\s*(us|µs|ms|s|m|%|/s)?"
)
WRITE = "p99>50ms, max>1s, errors>1%, rate<480 or backlog>100"


class Measured(Protocol):
    """The figures of a test that a condition can refer to."""

    @property
    def rate(self) -> float:
        """The successful messages per second."""
        ...

    @property
    def errors(self) -> float:
        """The share of messages that failed, from 0 to 1."""
        ...

    @property
    def backlog(self) -> int:
        """The most events that the agents had not finished at once."""
        ...

    @property
    def broker_only(self) -> bool:
        """Whether it is unknown what the agents have handled."""
        ...

    def at(self, percentile: float) -> float:
        """Return the latency at a percentile, in seconds. A failed message counts as infinitely slow."""
        ...


@dataclass(frozen=True, slots=True)
class Condition:
    """A comparison of a measure with a value.

    Attributes:
        measure: ``p99``, ``max``, ``errors``, ``rate`` or ``backlog``.
        test: ``>``, ``<``, ``>=`` or ``<=``.
        value: the threshold, in seconds, as a share, in messages per second, or in events.
        text: the condition as the user wrote it.
    """

    measure: str
    test: str
    value: float
    text: str

    @property
    def percentile(self) -> float:
        """The percentile of a latency condition, and otherwise 0."""
        return 100.0 if self.measure == "max" else float(self.measure[1:]) if self.measure[0] == "p" else 0.0

    def of(self, found: Measured) -> float:
        """Return the measured value."""
        if self.measure == "errors":
            return found.errors
        if self.measure == "backlog":
            return found.backlog
        return found.rate if self.measure == "rate" else found.at(self.percentile)

    def holds(self, found: Measured) -> bool:
        """Return whether the comparison is true."""
        return _TESTS[self.test](self.of(found), self.value)

    def fails(self, found: Measured) -> bool:
        """Return whether this failure condition is true, or could not be checked."""
        return self._unknown(found) or self.holds(found)

    def _unknown(self, found: Measured) -> bool:
        return found.broker_only and not self.percentile

    def told(self, found: Measured) -> str:
        """Describe the measured value for display."""
        if self._unknown(found):
            return "the agents reported no statistics. Allow requests to $SRV.STATS.>, or raise --timeout"
        value = self.of(found)
        if self.measure == "errors":
            return f"errors are {value:.2%}"
        if self.measure == "backlog":
            return f"backlog reached {value:,.0f}"
        if self.measure == "rate":
            return f"rate is {value:,.1f}/s"
        return f"{self.measure} is " + (
            "unbounded, because messages failed" if value == inf else f"{value * 1e3:,.1f} ms"
        )


def read_condition(text: str) -> Condition:
    """Parse a failure condition. Raises `ValueError` with examples."""
    found = _FORM.fullmatch(text.strip().replace("==", "="))
    if found is None or found[2] == "=":
        raise ValueError(f"{text!r} is not a condition. Write {WRITE}, between quotes")
    return Condition(found[1], found[2], _value(text, found[1], found[3], found[4]), text.strip())


def read_limit(text: str) -> Condition:
    """Parse the latency limit of a search. Raises `ValueError` with an example."""
    found = _FORM.fullmatch(text.strip().replace("==", "="))
    if found is None or found[1] in ("errors", "rate", "backlog") or found[2] in (">", ">="):
        raise ValueError(f"{text!r} is not a limit. Write a percentile and its allowed latency, such as p99=50ms")
    return Condition(found[1], "<=", _value(text, found[1], found[3], found[4]), text.strip())


def _value(text: str, measure: str, number: str, unit: str | None) -> float:
    value = float(number)
    if measure == "backlog":
        if unit is not None:
            raise ValueError(f"{text!r}: a backlog is a number of events. Write, for example, backlog>100")
        return value
    if measure == "rate":
        if unit not in (None, "/s"):
            raise ValueError(f"{text!r}: a rate is in messages per second. Write, for example, rate<480")
        return value
    if measure == "errors":
        if unit != "%" and value:
            raise ValueError(
                f"{text!r}: errors are a share of the messages. Write errors>1%, or errors>0 for any error"
            )
        return value / 100
    if unit not in _UNITS:
        raise ValueError(f"{text!r} has no unit of time: write {number}ms or {number}s")
    if measure != "max" and not 0 < float(measure[1:]) < 100:
        raise ValueError(f"{text!r}: a percentile is above 0 and below 100, as p99.9; the greatest latency is max")
    return value * _UNITS[unit]

"""The search for the highest rate at which a limit holds: grows until the limit breaks, then halves the interval. Pure.

A rate has broken the limit when it did so in each of `CHANCES` tests: a stall of a busy machine is no limit of agents.
"""

from __future__ import annotations

from math import ceil, inf

GROWTH = 1.6
FINE = 0.05
"""The search ends when the interval is so small, as a share of the rate."""
BEYOND = 10
"""So many messages have to be later than a percentile, for it to be known."""
LEAST = 0.05
"""Messages a second: lower rates are not tried."""
CHANCES = 3
"""Tests of a rate before it counts as too high."""


def messages_for(percentile: float) -> int:
    """How many messages it takes to know a percentile: 1000 for the 99th, 10,000 for 99.9. 1000 for the greatest
    latency, which is never known."""
    share = 1 - percentile / 100 if percentile < 100 else 0.01
    return max(100, ceil(round(BEYOND / share, 6)))


class Search:
    """Tells which rate to try next.

    Args:
        first: the first rate.
        least: lower rates are not tried.

    Attributes:
        rate: the rate to try; None: the search is over.
        held: the highest rate at which the limit held; 0: there is none so far.
        broke: the lowest at which it broke; infinite: there is none so far.
        failures: how many tests of `rate` broke the limit.
    """

    def __init__(self, first: float, least: float = LEAST) -> None:
        self.rate: float | None = max(first, least)
        self._least = least
        self.held = 0.0
        self.broke = inf
        self.failures = 0

    def tell(self, held: bool) -> None:
        """What came of `rate`."""
        assert self.rate is not None, "the search is over"
        if held:
            self.held = max(self.held, self.rate)
        else:
            self.failures += 1
            if self.failures < CHANCES:
                return
            self.broke = min(self.broke, self.rate)
        self.failures = 0
        self.rate = self._next()

    def _next(self) -> float | None:
        if self.broke == inf:
            return self.held * GROWTH
        if not self.held:
            return self.broke / 2 if self.broke / 2 >= self._least else None
        return (self.held + self.broke) / 2 if self.broke - self.held > FINE * self.broke else None

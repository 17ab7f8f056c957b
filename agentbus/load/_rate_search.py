"""Choose the rates in a search for the highest rate that meets a limit. This module does no I/O.

The rate grows until the limit is missed, and the interval is then bisected. A rate counts as too high only after
`CHANCES` failed tests, because a stall on a busy machine says nothing about the agents.
"""

from __future__ import annotations

from math import ceil, inf

GROWTH = 1.6
FINE = 0.05
"""The search ends when the interval is smaller than this share of the rate."""
BEYOND = 10
"""The number of samples above a percentile that are needed to estimate it."""
LEAST = 0.05
"""The lowest rate that is tried, in messages per second."""
CHANCES = 3
"""The number of failed tests after which a rate counts as too high."""


def messages_for(percentile: float) -> int:
    """Return the number of messages that are needed to estimate a percentile.

    This is 1,000 for p99 and 10,000 for p99.9. The maximum cannot be estimated, so 1,000 is used for it.
    """
    share = 1 - percentile / 100 if percentile < 100 else 0.01
    return max(100, ceil(round(BEYOND / share, 6)))


class RateSearch:
    """Chooses the next rate to test.

    Args:
        first: the first rate.
        least: the lowest rate to try.

    Attributes:
        rate: the rate to test next, or None when the search is over.
        held: the highest rate that met the limit, or 0.
        broke: the lowest rate that missed the limit, or infinity.
        failures: the number of failed tests at `rate`.
    """

    def __init__(self, first: float, least: float = LEAST) -> None:
        self.rate: float | None = max(first, least)
        self._least = least
        self.held = 0.0
        self.broke = inf
        self.failures = 0

    def tell(self, held: bool) -> None:
        """Record whether the test at `rate` met the limit."""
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

"""Computes when a durable event is tried again, for ordinary agents and entities. Does no I/O.

An attempt that counts against the limit is followed by exactly the delay of the behavior's `Backoff`, so that its few
attempts span a predictable time. All other delays have jitter, because events that fail together would otherwise
overload the recovering service together. An HTTP server's ``Retry-After`` lengthens a delay, up to `Backoff.max_s`.

The default delays end the attempts after three seconds, so that a bug does not block an entity's key. An error that
agentbus does not recognize may be an outage, and gets the longer `SPREAD_DELAYS_S` instead.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ..._support._failure_classification import classify
from ..._support._retry_after import retry_after_of
from ...agents._behavior_specs import DEFAULT_BACKOFF, Backoff
from ...messaging._durable._retry_policy import Attempts

RETRY_AFTER_JITTER = 0.25
"""The largest fraction that is added to the wait that a server has asked for."""
SPREAD_DELAYS_S = (0.2, 10.0, 30.0, 130.0)
"""Spreads five attempts over about three minutes. The first delay is short, because many errors occur only once."""


def spread_delay_s(attempt: int) -> float:
    """Return the delay after one of the few attempts at work that may have met an outage. The first attempt is 1."""
    return SPREAD_DELAYS_S[min(attempt, len(SPREAD_DELAYS_S)) - 1]


@dataclass(frozen=True, slots=True)
class RetryDelays:
    """The delays of one behavior, in seconds. `random` returns a number from 0 to 1."""

    backoff: Backoff
    random: Callable[[], float]

    def after_failure(self, attempts: Attempts, remaining: Attempts, error: Exception, now_s: float) -> float:
        """Return the delay after a handler has raised. `remaining` is the result of `RetryPolicy.after`."""
        delay_s = self._scheduled_s(attempts, remaining, now_s)
        if self.backoff is DEFAULT_BACKOFF and classify(error).unrecognized:
            delay_s = spread_delay_s(remaining.charged)
        if asked_s := retry_after_of(error).wait_s(now_s):
            asked_s *= 1 + RETRY_AFTER_JITTER * self.random()
        return max(delay_s, min(asked_s, self.backoff.max_s))

    def _scheduled_s(self, attempts: Attempts, remaining: Attempts, now_s: float) -> float:
        delay_s = self.after_attempt(attempts)
        # An event that draws short delays reaches a high attempt number early, and could then wait for many times the
        # length of the outage. The limit is the delay that a schedule without jitter has at the same age.
        age_s = max(0.0, now_s - attempts.first_s)
        limit_s = self.backoff.first_s + max(0.0, self.backoff.factor - 1) * age_s
        if remaining.charged == attempts.charged:  # Only an earlier outage lets the limit take effect.
            return min(delay_s, max(limit_s, self.backoff.delay_s(attempts.charged)))
        return self._with_jitter(min(delay_s, limit_s))

    def after_attempt(self, attempts: Attempts) -> float:
        """Return the delay after an attempt that did not end because of an outage."""
        return self.backoff.delay_s(attempts.begun)

    def after_postponement(self, delivery: int) -> float:
        """Return the delay after a delivery whose handler could not start. The first delivery is 1."""
        return self._with_jitter(self.backoff.delay_s(delivery))

    def _with_jitter(self, delay_s: float) -> float:
        """Keep at least half of the delay (equal jitter), so that jitter adds few calls to a failing service."""
        return delay_s * (1 + self.random()) / 2

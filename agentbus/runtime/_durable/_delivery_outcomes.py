"""Decides how a delivery of a durable event ends if its handler has not succeeded. Does no I/O.

The other modules report what has happened as an `Outcome`. `DeliveryRules.decide` chooses between another delivery and
a dead letter, and `_settlement` applies the decision.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum, auto

from ..._concurrency._backoff import backoff_s
from ..._support._failure_classification import is_fatal
from ...messaging._durable._retry_policy import Attempts, RetryPolicy
from ._retry_delays import RetryDelays

OVERFLOW_DELAY_S = 0.5
"""Seconds before an event that found a full mailbox is delivered again, so that it is not redelivered in a tight loop.
A mailbox can overflow after an outage, because the broker does not count the deliveries that have expired."""
CONTENT_POLL_S = (0.05, 5.0)
"""The first and the longest pause in seconds of an event whose content has not arrived at this site."""
FULL_QUEUE_S = 30.0
"""The longest pause in seconds of an event that the full dead letter queue has refused."""
FIRST = Attempts(begun=1, charged=1)
"""A first attempt, which by default is stored only if it fails."""


class Obstacle(Enum):
    """A reason for ending a delivery that leaves the event's attempts unchanged."""

    RELEASED = auto()  # This worker will not handle the event, but another worker can do so at once.
    MAILBOX_FULL = auto()
    POSTPONED = auto()  # The event cannot be read, verified or recorded now.
    CONTENT_PENDING = auto()


@dataclass(frozen=True, slots=True)
class Failed:
    """The handler has raised an error."""

    error: Exception
    attempts: Attempts


@dataclass(frozen=True, slots=True)
class Aborted:
    """The application has exited or has cancelled the handler. The next delivery may create a dead letter."""

    attempts: Attempts


@dataclass(frozen=True, slots=True)
class CutOff:
    """A stop or a restart has ended the attempt, which is not the event's fault."""

    attempts: Attempts


@dataclass(frozen=True, slots=True)
class Unverified:
    """The event's sender is not trusted yet."""

    error: Exception
    attempts: Attempts


@dataclass(frozen=True, slots=True)
class GiveUp:
    """No further attempt can help, so the event becomes a dead letter.

    Attributes:
        begun: The number of its attempts.
        hook_error: See `HookOutcome`.
    """

    error: Exception
    begun: int = 0
    hook_error: str = ""


@dataclass(frozen=True, slots=True)
class Redeliver:
    """The event returns to the stream, after `record` has been stored as its attempts."""

    delay_s: float
    record: Attempts | None = None


Outcome = Obstacle | Failed | Aborted | CutOff | Unverified | GiveUp


@dataclass(frozen=True, slots=True)
class DeliveryRules:
    """The rules of one behavior."""

    policy: RetryPolicy
    delays: RetryDelays

    def decide(self, outcome: Outcome, delivery: int, now_s: float) -> Redeliver | GiveUp:
        """Return how a delivery ends. The first delivery is 1, and `now_s` is in seconds since 1970."""
        match outcome:
            case Obstacle():
                return Redeliver(self._delay_s(outcome, delivery))
            case Failed(error, attempts):
                return self._after_failure(error, attempts, delivery, now_s)
            case Aborted(attempts):
                return Redeliver(self.delays.after_attempt(attempts))
            case CutOff(attempts):  # A first attempt is not stored, and `exact` charges every attempt.
                return Redeliver(0.0, attempts.excused() if delivery > 1 and not self.policy.exact else None)
            case Unverified(error, attempts):
                if not attempts.patient(now_s):
                    return GiveUp(error, attempts.begun)
                record = None if attempts.first_s else replace(attempts, first_s=now_s)  # This limits the waiting.
                return Redeliver(self.delays.after_postponement(delivery), record)
            case GiveUp():
                return outcome

    def after_full_queue(self, outcome: Outcome) -> Redeliver:
        """Return how a delivery ends if the dead letter queue has no room for its event.

        The last attempt is not charged. This worker remembers the letter, but a fixed release runs the handler again,
        and so empties a log that has no room for retried letters.
        """
        delay_s = min(self.delays.backoff.max_s, FULL_QUEUE_S)
        if not isinstance(outcome, Failed) or self.policy.exact or is_fatal(outcome.error):
            return Redeliver(delay_s)
        return Redeliver(delay_s, outcome.attempts.excused() if self.policy.spent(outcome.attempts) else None)

    def _delay_s(self, obstacle: Obstacle, delivery: int) -> float:
        match obstacle:
            case Obstacle.RELEASED:
                return 0.0
            case Obstacle.MAILBOX_FULL:
                return OVERFLOW_DELAY_S
            case Obstacle.POSTPONED:
                return self.delays.after_postponement(delivery)
            case Obstacle.CONTENT_PENDING:
                return backoff_s(delivery - 1, *CONTENT_POLL_S)

    def _after_failure(self, error: Exception, attempts: Attempts, delivery: int, now_s: float) -> Redeliver | GiveUp:
        if attempts is FIRST:  # `FIRST` has no timestamp.
            attempts = Attempts().next(now_s)
        remaining = self.policy.after(attempts, error, now_s)
        if remaining is None:
            return GiveUp(error, attempts.begun)
        # A first attempt is not stored yet. A later attempt is already stored as charged.
        is_stored = remaining == attempts and (delivery > 1 or self.policy.exact)
        return Redeliver(self.delays.after_failure(attempts, remaining, error, now_s), None if is_stored else remaining)

"""Counts the attempts at a key's current work, and the crashes that the key may have caused. Does no I/O."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from ..messaging._durable._retry_policy import Attempts, RetryPolicy

FAILED_KEYS = 64
FAILED_S = 60.0
_NO_ATTEMPTS = Attempts()


@dataclass(slots=True)
class AttemptHistory:
    """What a partition's record stores about the failures of one key. Only these methods change it.

    Attributes:
        attempts: The attempts at one event or reminder. It is None during a first attempt that is not stored.
        sequence: That event, or 0 for the key's earliest reminder.
        running: Whether the last attempt has no result yet.
        crashes: How many holders have ended without a release while the key was open.
        suspect_until: The key's last event at the takeover. Once it is handled, the key has caused no crash.
        sent: The requests that `attempts` have sent, if an earlier format has listed them. See `FormerSent`.
    """

    attempts: Attempts | None = None
    sequence: int = 0
    running: bool = False
    crashes: int = 0
    suspect_until: int = 0
    sent: bytes = b""

    @property
    def begun(self) -> int:
        """The number of attempts, including a running one."""
        return 0 if self.attempts is None else self.attempts.begun

    @property
    def has_failed(self) -> bool:
        """Whether an attempt at the current work has ended without success."""
        return self.begun > self.running

    @property
    def at_reminder(self) -> bool:
        """Whether the key's earliest reminder has been attempted."""
        return self.attempts is not None and not self.sequence

    def before(self, sequence: int, policy: RetryPolicy) -> Attempts:
        """Return the earlier attempts at some work. Only `max_deliver` counts one that a stop or a handover ended."""
        if self.attempts is None or self.sequence != sequence:
            return _NO_ATTEMPTS
        return self.attempts.excused() if self.running and not policy.exact else self.attempts

    def begin(self, sequence: int, attempts: Attempts) -> None:
        """Record an attempt that is about to start."""
        self._turn_to(sequence)
        self.attempts = attempts
        self.running = True

    def end(self, sequence: int, attempts: Attempts) -> None:
        """Record the attempts that count, after one has ended without finishing the work."""
        self._turn_to(sequence)
        self.attempts = attempts if attempts.begun else None
        self.running = False

    def _turn_to(self, sequence: int) -> None:
        if sequence != self.sequence:
            self.forget()
            self.sequence = sequence

    def forget(self) -> None:
        """Forget the attempts, because their work is gone."""
        self.attempts = None
        self.sent = b""
        self.running = False

    def finish(self, next_sequence: int) -> None:
        """Move on to the key's next event. `next_sequence` is 0 if there is none."""
        self.forget()
        if self.crashes and not 0 < next_sequence <= self.suspect_until:
            self.crashes = 0


class RecentFailures:
    """The keys of a partition whose handlers have failed last."""

    def __init__(self) -> None:
        self._failed_s: dict[str, float] = {}  # oldest first

    def record(self, key: str, now: float) -> bool:
        """Record that a handler has failed, and return whether its key has also failed shortly before."""
        before_s = self._failed_s.pop(key, -inf)
        self._failed_s[key] = now
        if len(self._failed_s) > FAILED_KEYS:
            del self._failed_s[next(iter(self._failed_s))]
        return now - before_s < FAILED_S

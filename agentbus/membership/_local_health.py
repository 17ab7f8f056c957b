"""Detect that this node itself is unhealthy, so that it does not declare healthy nodes failed."""

from __future__ import annotations

from ._config import MembershipConfig


class LocalHealth:
    """The local health multiplier of Lifeguard (section IV.A). A score of 0 means healthy.

    The score rises when expected replies are missing, or when other nodes suspect this node. Each answered probe lowers
    it by one. The probe period and timeout are multiplied by ``1 + score``.

    With the default limit, a node probes up to nine times more slowly. The missing replies that count are the nacks of
    the intermediaries, or the acks of the target if there is no intermediary to ask.

    Args:
        limit: The maximum score. 0 disables the multiplier.
    """

    __slots__ = ("factor", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.factor = 1

    @property
    def score(self) -> int:
        """The score, from 0 (healthy) to `limit`."""
        return self.factor - 1

    def apply(self, delta: int) -> None:
        """Adds to the score, within 0 and `limit`."""
        self.factor = min(max(self.factor + delta, 1), self.limit + 1)


class PauseDetector:
    """Suspends verdicts while this node may itself be the cause of missing replies.

    There are three signs. A timer fires late, so the process was paused or starved. No packet was answered, not even an
    echo, so the connection or the broker is gone. Or the transport reports that it is disconnected. During such a
    freeze, and for a while afterwards, no failure is declared and running suspicions do not age.

    `late`, `proof` and `link` return the seconds by which running suspicions must be postponed.

    Attributes:
        proved: The send time of the latest packet that was answered.
        until: The end of the current or the last freeze.
    """

    __slots__ = ("_config", "_down", "proved", "until")

    def __init__(self, config: MembershipConfig, now: float) -> None:
        self._config = config
        self._down = False
        self.proved = now
        self.until = now

    @property
    def down(self) -> bool:
        """Whether the transport is disconnected."""
        return self._down

    def frozen(self, now: float) -> bool:
        """Whether no verdict may be given now."""
        return self._down or now < self.until

    def doubtful(self, now: float, allowed_s: float) -> bool:
        """Whether nothing was answered for longer than it should take."""
        return self._config.freeze and now - self.proved > allowed_s

    def late(self, now: float, late_s: float) -> float:
        """Record that a timer fired `late_s` seconds late."""
        self.proved = max(self.proved, now - self._config.period_s)  # nothing was sent meanwhile
        return self._extend(now - late_s, now + self._config.settle_s)

    def proof(self, sent: float, now: float, allowed_s: float) -> float:
        """Record that a packet sent at time `sent` was answered."""
        before, self.proved = self.proved, max(self.proved, sent)
        if sent - before <= allowed_s:
            return 0.0
        return self._extend(before, now + self._config.outage_settle_s)

    def link(self, up: bool, now: float) -> float:
        """Record that the connection was lost or restored."""
        if up == (not self._down):
            return 0.0
        self._down = not up
        if self._down:
            return 0.0
        before, self.proved = self.proved, now
        return self._extend(before, now + self._config.outage_settle_s)

    def nobody_asked(self, now: float) -> None:
        """Record that there was no node to probe, so missing replies prove nothing."""
        self.proved = max(self.proved, now)

    def _extend(self, since: float, until: float) -> float:
        if not self._config.freeze or until <= self.until:
            return 0.0
        lost = until - max(self.until, since)
        self.until = until
        return lost

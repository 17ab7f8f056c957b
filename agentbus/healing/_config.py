"""The settings of self-healing."""

from __future__ import annotations

from dataclasses import dataclass
from math import isfinite

from agentbus._backoff import backoff_s

from ..errors import ConfigurationError


@dataclass(frozen=True, slots=True, kw_only=True)
class HealingConfig:
    """The limits and timing of self-healing. Times are in seconds of the event loop's clock.

    Attributes:
        faulty: f, the number of nodes that may lie at the same time. A report counts if f + 1 nodes agree, because one
            of them is honest. At most f nodes are taken out of service at once.
        max_share: the largest share of the n live nodes that may be quarantined or restarting at once. Together with
            `faulty`, the limit is ``min(f, floor(max_share * n))``. Byzantine quorums tolerate one third.
        probation_s: the length of the first probation. The n-th probation within `window_s` lasts
            ``min(probation_max_s, probation_s * 2 ** (n - 1))``, so it grows for an agent that keeps failing.
        probation_max_s: the longest probation.
        probation_weight: the share of work that an agent gets during probation, from 0 to 1.
        window_s: how long a fault is remembered against the same agent of the same node.
        escalate_after: the number of faults within `window_s` after which the default policy restarts an agent.
        repeat_s: the time during which a repeated fault of the same kind and agent is ignored.
        per_agent, per_kind, per_fleet: the maximum number of restarts, quarantines and re-hostings within `limit_s` for
            one agent, for one kind of fault, and in total.
        limit_s: the window of those limits.
        defer_s: how long a plan that hit a limit is retried, once per second.
        turn_s: the failover delay. The k-th node in the rendezvous order waits ``k * turn_s`` for an announcement
            before it acts. It must exceed the time that an event needs to reach all nodes.
        restart_s: the time within which an announced restart must end the old epoch. After it, the next node requests
            the restart again. It must exceed the time that a process needs to stop.
        attempts: how many times a node requests the same restart.
        effect_s: the time limit for the effector and for callbacks.
        pull_s: seconds between two requests to another node for its standings.
        dry_run: whether to only plan and log, without changing anything.
    """

    faulty: int = 3
    max_share: float = 0.34
    probation_s: float = 10.0
    probation_max_s: float = 600.0
    probation_weight: float = 0.25
    window_s: float = 600.0
    escalate_after: int = 3
    repeat_s: float = 2.0
    per_agent: int = 6
    per_kind: int = 32
    per_fleet: int = 64
    limit_s: float = 60.0
    defer_s: float = 60.0
    turn_s: float = 1.0
    restart_s: float = 10.0
    attempts: int = 3
    effect_s: float = 5.0
    pull_s: float = 5.0
    dry_run: bool = False

    def __post_init__(self) -> None:
        for name in ("per_agent", "per_kind", "per_fleet", "attempts", "escalate_after"):
            if getattr(self, name) < 1:
                raise ConfigurationError(f"HealingConfig: {name}={getattr(self, name)!r}: use a whole number from 1")
        for name in _SECONDS:
            value = getattr(self, name)
            if not (isfinite(value) and value > 0):
                raise ConfigurationError(f"HealingConfig: {name}={value!r}: use a number of seconds above 0")
        if self.faulty < 0:
            raise ConfigurationError(f"HealingConfig: faulty={self.faulty!r}: use a whole number from 0")
        for name in ("max_share", "probation_weight"):
            if not 0.0 <= getattr(self, name) <= 1.0:
                raise ConfigurationError(f"HealingConfig: {name}={getattr(self, name)!r}: use a share, 0 to 1")

    def voices(self) -> int:
        """Return the number of nodes that must agree, which is f + 1."""
        return self.faulty + 1

    def may_be_out(self, fleet: int) -> int:
        """Return how many of `fleet` live nodes may be out of service at once."""
        return min(self.faulty, int(self.max_share * fleet + 1e-9))

    def probation_for(self, faults: int) -> float:
        """Return the seconds of probation after this many faults within the window."""
        return backoff_s(max(faults, 1) - 1, self.probation_s, self.probation_max_s)

    @classmethod
    def local(cls, *, faulty: int = 3) -> HealingConfig:
        """Return settings for one machine, where messages take milliseconds and restarts take seconds."""
        return cls(faulty=faulty, turn_s=0.5, restart_s=5.0, probation_s=5.0, pull_s=2.0)

    @classmethod
    def lan(cls, *, faulty: int = 3) -> HealingConfig:
        """Return settings for one data centre. These are the defaults."""
        return cls(faulty=faulty)

    @classmethod
    def wan(cls, *, faulty: int = 3) -> HealingConfig:
        """Return settings for several continents, where messages take up to a second."""
        return cls(faulty=faulty, turn_s=3.0, restart_s=30.0, probation_s=30.0, repeat_s=10.0, pull_s=10.0)


_SECONDS = (
    "probation_s",
    "probation_max_s",
    "window_s",
    "repeat_s",
    "limit_s",
    "defer_s",
    "turn_s",
    "restart_s",
    "effect_s",
    "pull_s",
)

"""Sliding-window rate limits for healing actions, per agent, per kind of fault and in total."""

from __future__ import annotations

from collections import deque

from ._config import HealingConfig
from ._model import Trouble

MAX_KEYS = 4096


class ActionRateLimiter:
    """Limits the disruptive actions, which are quarantines, restarts and re-hostings."""

    def __init__(self, config: HealingConfig) -> None:
        self._config = config
        self._taken: dict[str, deque[float]] = {}

    def refusal(self, trouble: Trouble, now: float) -> str:
        """Return why another action is not allowed now, or an empty string if it is allowed."""
        for key, limit in self._keys(trouble):
            if self._count(key, now) >= limit:
                return f"{limit} for {key or 'the fleet'} within {self._config.limit_s:g} s"
        return ""

    def take(self, trouble: Trouble, now: float) -> None:
        """Count one action."""
        for key, limit in self._keys(trouble):
            kept = self._taken.pop(key, None) or deque(maxlen=limit)
            kept.append(now)
            self._taken[key] = kept
        while len(self._taken) > MAX_KEYS:
            del self._taken[next(iter(self._taken))]

    def _keys(self, trouble: Trouble) -> tuple[tuple[str, int], ...]:
        config, life = self._config, trouble.life
        return (
            (f"agent {life.agent}@{life.node}", config.per_agent),
            (f"kind {trouble.kind}", config.per_kind),
            ("", config.per_fleet),
        )

    def _count(self, key: str, now: float) -> int:
        since = now - self._config.limit_s
        return sum(1 for at in self._taken.get(key, ()) if at > since)

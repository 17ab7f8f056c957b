"""What a run does: who learns, for how long, and who leaves meanwhile. Pure."""

from __future__ import annotations

import random
from dataclasses import dataclass

REALM = "learn"
LEAVE_AT, AWAY = 0.35, 0.15
"""A third of the learners leave after that share of the rounds, and are away for that share of the time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """See `options`."""

    agents: int = 9
    rounds: int = 100
    seed: int = 1
    pace: float = 5.0
    secure: bool = False

    @property
    def names(self) -> tuple[str, ...]:
        """The learners."""
        return tuple(f"learner-{number}" for number in range(1, self.agents + 1))

    @property
    def leavers(self) -> frozenset[str]:
        """Those that are killed, and come back."""
        return frozenset(random.Random(self.seed).sample(self.names, self.agents // 3))

    @property
    def leave_at(self) -> int:
        """The round after which they are killed."""
        return round(LEAVE_AT * self.rounds)

    @property
    def away_s(self) -> float:
        """Seconds until their processes are started again."""
        return AWAY * self.rounds / self.pace

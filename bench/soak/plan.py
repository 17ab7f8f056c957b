"""How long a soak test is, and what happens in it. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise

ROUNDS_A_SECOND = 15
REMEMBERED = 16_384
"""Durable events that an agent remembers after they were settled. With the rate above, as many have come to it after a
quarter of 20 minutes; and before that, the node's record of its latest messages is full, too."""
SAMPLE_S = 5.0
FEWEST_SAMPLES = 12
RESTART_S = 100.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """In a round, each process sends one message of each kind.

    Attributes:
        rounds: their number.
        members: the number of processes.
        round_s: seconds from one to the next.
        sample_every: rounds between two looks at memory, descriptors, tasks and threads.
        restarts: how often the broker is restarted: killed and stopped in turn.
        fail_every: see `agents.Failing`.
        workers: the number of worker processes with a gateway and a monitor (see `service`), or 0.
    """

    rounds: int
    members: int = 4
    round_s: float = 1.0 / ROUNDS_A_SECOND
    sample_every: int = int(SAMPLE_S * ROUNDS_A_SECOND)
    restarts: int
    fail_every: int = 100
    workers: int = 0

    @property
    def tells_growth(self) -> bool:
        """Whether all that a node remembers of its latest messages is full after the first quarter."""
        return self.rounds * self.members // 4 >= REMEMBERED

    @property
    def restarts_at(self) -> tuple[int, ...]:
        """The samples after which the broker is restarted, equally far from one another and from both ends."""
        samples = self.rounds // self.sample_every
        found = tuple(samples * place // (self.restarts + 1) for place in range(1, self.restarts + 1))
        assert all(one < other for one, other in pairwise((0, *found))), "more restarts than samples"
        return found


def lasting(duration_s: float, workers: int = 0) -> Plan:
    """A plan for that many seconds, at least one."""
    rounds = max(ROUNDS_A_SECOND, int(duration_s * ROUNDS_A_SECOND))
    every = min(int(SAMPLE_S * ROUNDS_A_SECOND), rounds // FEWEST_SAMPLES)
    return Plan(rounds=rounds, sample_every=every, restarts=max(2, int(duration_s / RESTART_S) - 1), workers=workers)

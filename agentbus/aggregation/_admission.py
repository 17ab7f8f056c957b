"""Decide which nodes take part in the epochs, so that a crash loop does not stop the estimates. No I/O.

An epoch settles only when the contributions of all its nodes have mixed. A node that keeps crashing is dead during a
part of every epoch, so no epoch would settle. While nodes keep ending soon after their start, a new node therefore has
to stay up for a few epochs before it takes part. This applies to all new nodes, because a restarted process can have a
new name. At other times a new node takes part at once, so that a rolling restart or a growing fleet is not delayed.

All nodes see the same starts and crashes at about the same time, so they admit the same nodes without a protocol. While
they disagree, the checksums keep the epoch from settling.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ._config import AggregationConfig

STABLE_EPOCHS = 4
"""A node is stable after this many epochs, which is long enough to detect a crash and then settle an epoch."""
CRASH_LOOP = 2
"""How many nodes must have ended before they were stable to indicate a crash loop."""
MEMORY_EPOCHS = 3 * STABLE_EPOCHS
"""For how many epochs the end of a node is remembered."""
SILENT_EPOCHS = 3 * STABLE_EPOCHS
"""A member that sends nothing is admitted after this many epochs, because it may be waiting to admit this node."""


@dataclass(slots=True)
class _Lifetime:
    """One run of another node. Its times are seconds on this node's clock."""

    first_seen: float
    last_seen: float
    stable_at: float
    admitted_at: float


class Admission:
    """Filters one node's member list."""

    def __init__(self, config: AggregationConfig) -> None:
        self._config = config
        # A node that is found in this node's first rounds may have been running for a long time.
        self._discovery_rounds = config.settle_rounds(1)
        # The current and the recent members, by name and life. A member can return after a partition.
        self._lifetimes: dict[tuple[str, int], _Lifetime] = {}
        self.short_lived: list[str] = []
        """The names of the nodes that have recently ended before they were stable, once for each such end."""

    def admit(self, lives: Mapping[str, int], now: float) -> dict[str, int]:
        """Return the members that take part. Call this method in each round, with the life of each live member."""
        epoch_s = self._config.epoch_rounds(len(lives) + 1) * self._config.period_s
        self._review_ended(lives, forget_before=now - MEMORY_EPOCHS * epoch_s)
        self._discovery_rounds -= 1
        stable_at = now if self._discovery_rounds > 0 else now + STABLE_EPOCHS * epoch_s
        admitted_at = now + SILENT_EPOCHS * epoch_s if len(self.short_lived) >= CRASH_LOOP else now
        for member in lives.items():
            if member not in self._lifetimes:
                self._lifetimes[member] = _Lifetime(now, now, stable_at, admitted_at)
            self._lifetimes[member].last_seen = now
        return {name: life for name, life in lives.items() if self._lifetimes[name, life].admitted_at <= now}

    def note_packet(self, name: str, life: int, now: float) -> None:
        """Record that a member is running.

        After many crashes, a dead node can stay in the member list for long. A waiting node is therefore admitted on
        time only if it still sends in the second half of its wait. It announces each of its epochs to all nodes.
        """
        lifetime = self._lifetimes.get((name, life))
        if lifetime is not None and now >= (lifetime.first_seen + lifetime.stable_at) / 2:
            lifetime.admitted_at = min(lifetime.admitted_at, lifetime.stable_at)

    def _review_ended(self, lives: Mapping[str, int], forget_before: float) -> None:
        self.short_lived = []
        for name, life in self._lifetimes.keys() - lives.items():
            lifetime = self._lifetimes[name, life]
            if lifetime.last_seen < forget_before:
                del self._lifetimes[name, life]
            elif lifetime.last_seen < max(lifetime.stable_at, lifetime.admitted_at):
                self.short_lived.append(name)

"""The settings of a blackboard, and values that follow from them."""

from __future__ import annotations

from dataclasses import dataclass
from math import ceil, isfinite, log10

from ..errors import ConfigurationError

MAX_NAME_BYTES = 256
"""Bytes of a key, of a counter's name, of an actor."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlackboardConfig:
    """The settings. `local`, `lan` and `wan` differ in the period, and in the time for which deletions are remembered.

    Attributes:
        period_s: the time between two rounds of a node, seconds. In each it sends its changes to `fanout` random other
            nodes, and compares its root with one of them.
        fanout: the number of nodes that get changes in a round.
        retransmit: each node sends a change in ``retransmit * ceil(log10(n + 1))`` rounds, less one for each time that
            it receives it again. Comparisons find changes that a node has missed.
        forget_s: the time for which a deletion is remembered, seconds. A node that was cut off for longer brings
            deleted notes back.
        max_ahead_s: the most seconds by which the stamp of another node's note may be ahead of this node's clock. A
            note that is further ahead is accepted later.
        max_entries: the most notes, deletions and tallies on the board. Beyond it, this node can't write.
        max_bytes: their approximate size. Of other nodes, twice these limits are accepted, so that boards stay equal if
            several nodes fill them at once.
        max_value_bytes: the size of one note.
        message_bytes: the approximate size of one message.
        burst: the most messages in answer to one comparison; the rest follows in later rounds.
    """

    period_s: float = 0.5
    fanout: int = 2
    retransmit: int = 2
    forget_s: float = 3600.0
    max_ahead_s: float = 60.0
    max_entries: int = 4_096
    max_bytes: int = 1 << 20
    max_value_bytes: int = 16_384
    message_bytes: int = 65_536
    burst: int = 4

    def __post_init__(self) -> None:
        for name in ("period_s", "forget_s", "max_ahead_s"):
            if not isfinite(getattr(self, name)) or getattr(self, name) <= 0:
                raise ConfigurationError(f"blackboard: {name}={getattr(self, name)!r}: write a number above 0")
        for name in ("fanout", "retransmit", "max_entries", "max_bytes", "max_value_bytes", "burst"):
            if getattr(self, name) < 1:
                raise ConfigurationError(f"blackboard: {name}={getattr(self, name)!r}: write 1 or more")
        if self.max_value_bytes + 1_024 > self.message_bytes:
            raise ConfigurationError("blackboard: max_value_bytes + 1024 <= message_bytes must hold")

    def rounds(self, nodes: int) -> int:
        """The number of rounds in which a node sends a change, in a team of `nodes` nodes."""
        return self.retransmit * ceil(log10(nodes + 1))


def local() -> BlackboardConfig:
    """One machine: 128 nodes have a change after about 1 s; deletions are remembered for 10 minutes."""
    return BlackboardConfig(period_s=0.2, forget_s=600.0)


def lan() -> BlackboardConfig:
    """A data centre: 128 nodes have a change after about 3 s; deletions are remembered for an hour."""
    return BlackboardConfig()


def wan() -> BlackboardConfig:
    """Between continents: 128 nodes have a change after about 10 s; deletions are remembered for 6 hours."""
    return BlackboardConfig(period_s=2.0, forget_s=21_600.0)

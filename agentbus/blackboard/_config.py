"""The settings of a blackboard, and values that follow from them."""

from __future__ import annotations

from dataclasses import dataclass
from math import ceil, isfinite, log10

from ..errors import ConfigurationError

MAX_NAME_BYTES = 256
"""The maximum size in bytes of a key, a counter's name or an actor's name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlackboardConfig:
    """Settings of a blackboard. The presets `local`, `lan` and `wan` differ in `period_s` and `forget_s`.

    Attributes:
        period_s: The time between two rounds of a node, seconds. In each it sends its changes to `fanout` random other
            nodes, and compares its root with one of them.
        fanout: The number of nodes that get changes in a round.
        retransmit: Each node sends a change in ``retransmit * ceil(log10(n + 1))`` rounds, less one for each time that
            it receives it again. Comparisons find changes that a node has missed.
        forget_s: The time for which a deletion is remembered, seconds. A node that was cut off for longer brings
            deleted notes back.
        max_ahead_s: The most seconds by which the stamp of another node's note may be ahead of this node's clock. A
            note that is further ahead is accepted later.
        max_entries: The most notes, deletions and tallies on the board. Beyond it, this node can't write.
        max_bytes: The approximate maximum size of all entries. From other nodes, twice these limits are accepted, so
            that boards stay equal if several nodes fill them at once.
        max_value_bytes: The maximum size of one note.
        message_bytes: The approximate size of one message.
        burst: The most messages in answer to one comparison; the rest follows in later rounds.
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
    """Preset for one machine. A change reaches 128 nodes in about 1 s, and deletions are remembered for 10 minutes."""
    return BlackboardConfig(period_s=0.2, forget_s=600.0)


def lan() -> BlackboardConfig:
    """Preset for a data centre. A change reaches 128 nodes in about 3 s, and deletions are remembered for an hour."""
    return BlackboardConfig()


def wan() -> BlackboardConfig:
    """Preset for several continents. A change reaches 128 nodes in about 10 s, and deletions are kept for 6 hours."""
    return BlackboardConfig(period_s=2.0, forget_s=21_600.0)

"""The settings of a blackboard, and values that follow from them."""

from __future__ import annotations

from dataclasses import dataclass
from math import ceil, log10
from typing import Annotated

from .._support._validation import FINITE, OR_INFINITY, THRESHOLD, Above, AtLeast, check_settings
from ..errors import ConfigurationError

MAX_NAME_BYTES = 256
"""The maximum size in bytes of a key, a counter's name or an actor's name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlackboardConfig:
    """Settings of a blackboard. The presets `local`, `lan` and `wan` differ in `period_s` and `forget_s`.

    `period_s` is 0.2 s, 0.5 s and 2 s in the three presets. Other nodes' entries may fill a board to twice its limits,
    so that concurrent writers converge. Beyond that, the boards differ (see `Status.refused_full`).

    Attributes:
        period_s: The interval between gossip rounds.
        fanout: The number of random nodes that receive recent changes in each round. One of them also compares the
            board's hash, to find missed changes.
        retransmit: Each of n nodes sends a change in ``retransmit * ceil(log10(n + 1))`` rounds, less one for each
            duplicate received.
        forget_s: How long a deleted note keeps its entry. It stays deleted after that time too.
        max_ahead_s: A note that is further ahead of this node's clock is rejected until the clock catches up.
        max_entries: The limit for this node's additions, counting notes, recent deletions and counters. In addition, a
            board has room for 32 times as many tallies, and 8 times as many old deletions and ranges of deleted notes.
        max_bytes: The approximate maximum size of all notes together.
        max_value_bytes: The maximum size of one note.
        message_bytes: The approximate maximum size of one gossip message.
        burst: The most messages of missing entries after one comparison. The rest follow in later rounds.
    """

    period_s: Annotated[float, Above(0), FINITE] = 0.5
    fanout: Annotated[int, AtLeast(1), OR_INFINITY] = 2
    retransmit: Annotated[int, AtLeast(1), THRESHOLD] = 2
    forget_s: Annotated[float, Above(0), FINITE] = 3600.0
    max_ahead_s: Annotated[float, Above(0), FINITE] = 60.0
    max_entries: Annotated[int, AtLeast(1), THRESHOLD] = 4_096
    max_bytes: Annotated[int, AtLeast(1), THRESHOLD] = 1 << 20
    max_value_bytes: Annotated[int, AtLeast(1), THRESHOLD] = 16_384
    message_bytes: Annotated[int, OR_INFINITY] = 65_536
    burst: Annotated[int, AtLeast(1)] = 4

    def __post_init__(self) -> None:
        check_settings(self)
        if self.max_value_bytes + 1_024 > self.message_bytes:
            raise ConfigurationError("blackboard: max_value_bytes + 1024 <= message_bytes must hold")

    def rounds(self, nodes: int) -> int:
        """The number of rounds in which a node sends a change, in a team of `nodes` nodes."""
        return self.retransmit * ceil(log10(nodes + 1))


def local() -> BlackboardConfig:
    """Preset for one machine. A change reaches 128 nodes in about 1 s, and a deletion makes room after 10 minutes."""
    return BlackboardConfig(period_s=0.2, forget_s=600.0)


def lan() -> BlackboardConfig:
    """Preset for a data centre. A change reaches 128 nodes in about 3 s, and a deletion makes room after an hour."""
    return BlackboardConfig()


def wan() -> BlackboardConfig:
    """Preset for several continents. A change reaches 128 nodes in about 10 s, and a deletion makes room after 6 h."""
    return BlackboardConfig(period_s=2.0, forget_s=21_600.0)

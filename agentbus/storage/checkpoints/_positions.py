"""The values with which the checkpoints of agentbus 0.5.0 and earlier record what an agent's durable handlers did."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

TIME_TOLERANCE_S = 1e-5
"""The versions of agentbus have rounded a storage time in different ways."""


@dataclass(frozen=True, slots=True)
class StreamPosition:
    """A state contains the effects of all events up to `after`, except those in `open`.

    Attributes:
        time_s: No event up to `after` was stored later than this. It is 0 if the time is unknown.
        open: The number of the next delivery of each event that is waiting, running or to be retried.
        filters: The subjects of the events. There are none if the agent no longer has the handler.
        refused: The last events that replay protection has refused.
        next_event: In a kept checkpoint, the lowest sequence number that the next event can have. Otherwise 0.
    """

    after: int = 0
    time_s: float = 0.0
    open: dict[int, int] = field(default_factory=dict[int, int])
    filters: tuple[str, ...] = ()
    refused: tuple[int, ...] = ()
    next_event: int = 0

    @property
    def settled(self) -> int:
        """The sequence number up to which all events are finished."""
        return min(self.open, default=self.after + 1) - 1

    def contains(self, sequence: int, stored_s: float = 0.0) -> bool:
        """Return whether the state contains an event. Its time excludes a number that a restored log uses again."""
        return sequence <= self.after and sequence not in self.open and stored_s <= self.time_s + TIME_TOLERANCE_S


def position_of(positions: Mapping[str, StreamPosition], name: str, filters: tuple[str, ...]) -> StreamPosition | None:
    """Find a handler's position. Handlers of one type may have changed places, so their topics identify them."""
    consumer = name.partition("#")[0]
    for key in (name, *positions):
        if key in positions and key.partition("#")[0] == consumer and positions[key].filters == filters:
            return positions[key]
    return positions.get(consumer)


@dataclass(frozen=True, slots=True)
class Progress:
    """The positions in the checkpoint of a singleton.

    Attributes:
        crashes: The number of terms in a row that have started and not ended gracefully.
        positions: The position of each consumer, by name. If several handlers have the same durable name and type, the
            names of the later ones end with ``#2``, ``#3`` and so on.
    """

    crashes: int = 0
    positions: dict[str, StreamPosition] = field(default_factory=dict[str, StreamPosition])


@dataclass(frozen=True, slots=True)
class FormerSeed:
    """The `subscriber` of `event_origin` for the events that match `filters`, and were stored up to `until_s`."""

    seed: str
    filters: tuple[str, ...]
    until_s: float


FormerSeeds = Mapping[str, tuple[FormerSeed, ...]]
"""The seeds of each handler, oldest first, by the handler's name in `Progress.positions`."""

"""The values with which a singleton's checkpoint records how far the singleton has read the stream."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

TIME_TOLERANCE_S = 1e-5
"""Checkpoints that earlier versions of agentbus have stored round a storage time in different ways."""
MAX_REFUSED = 1024


@dataclass(frozen=True, slots=True)
class Repetition:
    """Says which events a singleton may handle again after an operator has restored an older checkpoint.

    Replay protection refuses both an event that was handled and a copy that somebody has stored. It cannot tell them
    apart later, so the singleton records the copies when they are first refused.

    Attributes:
        until: the last sequence number that the replaced checkpoint contained, or 0.
        refused: the sequence numbers of the last `MAX_REFUSED` refused events, in ascending order.
    """

    until: int = 0
    refused: tuple[int, ...] = ()

    def permits(self, sequence: int) -> bool:
        """Return whether an event is to be handled although replay protection refuses it."""
        return sequence <= self.until and sequence not in self.refused

    def with_refused(self, sequence: int) -> Repetition:
        """Return a copy that records one more refused event."""
        return replace(self, refused=tuple(sorted({*self.refused, sequence})[-MAX_REFUSED:]))


@dataclass(frozen=True, slots=True)
class StreamPosition:
    """A state contains the effects of all events up to `after`, except those in `open`.

    Attributes:
        after: a sequence number. Its event may belong to another behavior with the same durable name.
        time_s: the time at which the broker stored that event, or 0 if it is unknown.
        open: the number of the next delivery of each event that is waiting, running or to be retried.
        filters: the subjects that the singleton reads, so that monitoring can find its backlog.
        next_event: in a kept checkpoint, the lowest sequence number that the next event can have; otherwise 0.
    """

    after: int = 0
    time_s: float = 0.0
    open: dict[int, int] = field(default_factory=dict[int, int])
    filters: tuple[str, ...] = ()
    repetition: Repetition = field(default_factory=Repetition)
    next_event: int = 0

    def contains(self, sequence: int) -> bool:
        """Return whether the state contains the effect of an event."""
        return sequence <= self.after and sequence not in self.open

    def contains_stored(self, sequence: int, stored_s: float) -> bool:
        """Like `contains`, but not for a later event that has reused the sequence number in a restored stream."""
        return self.contains(sequence) and stored_s <= self.time_s + TIME_TOLERANCE_S


def position_of(positions: Mapping[str, StreamPosition], name: str, filters: tuple[str, ...]) -> StreamPosition | None:
    """Find a behavior's position. Behaviors of one type may have changed places, so their topics identify them."""
    consumer = name.partition("#")[0]
    for key in (name, *positions):
        if key in positions and key.partition("#")[0] == consumer and positions[key].filters == filters:
            return positions[key]
    return positions.get(consumer)


@dataclass(frozen=True, slots=True)
class Progress:
    """The part of a singleton's checkpoint that agentbus maintains.

    Attributes:
        crashes: the number of terms in a row that have started and not ended gracefully, including the current term.
        positions: the position of each consumer, by name. If several behaviors have the same durable name and type,
            the names of the later ones end with ``#2``, ``#3`` and so on.
    """

    crashes: int = 0
    positions: dict[str, StreamPosition] = field(default_factory=dict[str, StreamPosition])

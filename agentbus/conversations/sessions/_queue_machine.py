"""Orders the turns that wait for one session. Does no I/O."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuedTurn:
    """One place in a queue. See ``SessionQueue.Turn`` in sessions.proto."""

    id: str
    token: int
    durable: bool = False
    sequence: int = 0
    node: str = ""
    epoch: int = 0

    def is_same(self, other: QueuedTurn) -> bool:
        """Return whether both belong to one turn. A durable turn has another token in each of its runs."""
        return self.id == other.id and (self.token == other.token or (self.durable and other.durable))

    def is_lost_with(self, lost: QueuedTurn, observer: QueuedTurn) -> bool:
        """Return whether this turn is gone if the ordinary turn `lost` is gone. The observer's process is alive."""
        process = self.node, self.epoch
        if self.durable or process != (lost.node, lost.epoch):
            return False
        return self == lost or process != (observer.node, observer.epoch)


type TurnQueue = tuple[QueuedTurn, ...]


def with_turn(queue: TurnQueue, turn: QueuedTurn) -> TurnQueue:
    """Add a turn, or renew its place.

    Processes start durable turns concurrently, so these turns are sorted by their position in the log. The first turn
    is never overtaken, because it may have started to use the session.
    """
    if any(map(turn.is_same, queue)):
        return tuple(turn if turn.is_same(each) else each for each in queue)
    later = (at for at, each in enumerate(queue) if at and turn.durable and each.sequence > turn.sequence)
    place = next(later, len(queue))
    return (*queue[:place], turn, *queue[place:])


def first_durable(queue: TurnQueue) -> str | None:
    """Return the id of the first durable turn. The durable turns behind it may be parked."""
    return next((each.id for each in queue if each.durable), None)

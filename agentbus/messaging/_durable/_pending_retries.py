"""Decides whether the log has dropped events that were waiting for a retry. This module does no I/O.

The broker treats such an event as acknowledged, so only the node that returned the event can notice. But the retry may
go to another node. A loss is therefore certain if the event was gone before its retry was due, or if no other node has
received anything since then. Otherwise the event may have been handled.
"""

from __future__ import annotations

from ...transports._stream_specs import DetailedPosition

MAX_RETRIES = 65536
"""The number of events that are remembered. Further events are ignored."""


class PendingRetries:
    """The events that this node has returned to one consumer, and has not received again.

    Attributes:
        due_s: The loop time of each event's retry, by its sequence number.
        received: The number of all deliveries to this node.
    """

    def __init__(self) -> None:
        self.due_s: dict[int, float] = {}
        self.received = 0
        self._elsewhere = 0  # the number of deliveries to other nodes at the last check
        self._shared_s = float("-inf")  # Another node may have received the retries that were due by this time.

    def add(self, sequence: int, due_s: float) -> None:
        """Note that an event was returned."""
        if len(self.due_s) < MAX_RETRIES:
            self.due_s[sequence] = due_s

    def adopt(self, sequences: list[int], deliveries: int, now_s: float) -> None:
        """Take over the events that an earlier subscriber has left waiting, at the consumer's present `deliveries`."""
        self._elsewhere = deliveries - self.received
        self.due_s.update(dict.fromkeys(sequences, now_s))

    def delivered(self, sequence: int) -> None:
        """Note that an event has arrived."""
        self.received += 1
        if self.due_s:
            self.due_s.pop(sequence, None)

    def surely_waiting(self) -> list[int]:
        """Return the events that no other node had received at the last check."""
        return sorted(sequence for sequence, due_s in self.due_s.items() if due_s > self._shared_s)

    def check(self, position: DetailedPosition, first: int, now_s: float) -> tuple[int, int]:
        """Return how many events are lost for certain, and at most. `first` must have been read after `position`."""
        elsewhere = position.deliveries - self.received
        if elsewhere != self._elsewhere:
            self._elsewhere = elsewhere
            self._shared_s = now_s
        dropped = [due_s for sequence, due_s in self.due_s.items() if sequence < first]
        done = max(first - 1, position.settled_up_to)
        self.due_s = {sequence: due_s for sequence, due_s in self.due_s.items() if sequence > done}
        return sum(due_s > self._shared_s for due_s in dropped), len(dropped)

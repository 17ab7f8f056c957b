"""Decides whether the log has dropped events that were waiting for a retry. This module does no I/O.

The broker treats such an event as acknowledged, so the subscribers must remember it. Any of them can stop or receive
the retry, so they share a `RetryRecord`, into which each node merges its changes from time to time. A loss is certain
if the event was gone before its retry was due, or if no other node has received anything since then. Otherwise the
event may have been handled. All times are Unix times.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ...transports._stream_specs import DetailedPosition

MAX_CHANGES = 65536
"""The number of events that a node remembers beside the record. Further events are ignored."""
MAX_STORED = 1024


class RetryRecord(NamedTuple):
    """The retry state that all subscribers of one consumer share.

    Attributes:
        due_s: The time of the retry of each of the oldest waiting events, by its sequence number.
        deliveries: The consumer's number of deliveries. While it is unchanged, nobody has handled any event.
        shared_s: A node other than the writer may have received the retries that were due by this time.
        reported: The latest losses, which other nodes must not report again.
    """

    due_s: Mapping[int, float] = {}
    deliveries: int = -1
    shared_s: float = 0.0
    reported: Sequence[int] = ()

    def is_news(self, stored: RetryRecord) -> bool:
        """Return whether this record differs enough from the stored record to be written."""
        return self.due_s != stored.due_s or (bool(self.due_s) and self.deliveries != stored.deliveries)

    def encode(self) -> bytes:
        return json.dumps(self).encode()

    @classmethod
    def decode(cls, body: bytes) -> RetryRecord:
        """Parse a record. Any member can write one, so a malformed record counts as empty."""
        try:
            due_s, deliveries, shared_s, reported = json.loads(body)
            waiting = {int(sequence): float(at_s) for sequence, at_s in due_s.items()}
            return cls(waiting, int(deliveries), float(shared_s), [int(each) for each in reported])
        except (ValueError, TypeError, AttributeError, OverflowError, RecursionError):
            return cls()


class RetryCheck(NamedTuple):
    """The next record, the changes that it settles, and how many events are lost for certain and at most."""

    record: RetryRecord
    merged: Mapping[int, float | None]
    certain: int
    at_most: int


class PendingRetries:
    """One node's view of the events that wait for a retry by one consumer.

    Attributes:
        changes: The updates that are not in the record yet. Each is the due time of a returned event, or None if its
            retry has arrived.
        record: The record after this node's last check.
        received: The number of all deliveries to this node, which the subscriber counts.
    """

    def __init__(self) -> None:
        self.changes: dict[int, float | None] = {}
        self.record = RetryRecord()
        self.received = 0
        self._elsewhere = 0  # the number of deliveries to other nodes at the last check
        self._shared_s = 0.0  # See `RetryRecord`.

    def note(self, sequence: int, due_s: float | None) -> None:
        """Add an entry to `changes`."""
        if len(self.changes) < MAX_CHANGES or sequence in self.changes or sequence in self.record.due_s:
            self.changes[sequence] = due_s

    def alters_members(self) -> bool:
        """Return whether `changes` adds an event to the record or removes one, instead of only moving due times."""
        return any(due_s is None or sequence not in self.record.due_s for sequence, due_s in self.changes.items())

    def check(self, stored: RetryRecord, position: DetailedPosition, first: int, now_s: float) -> RetryCheck:
        """Merge the changes into a record. `first` is the log's oldest event, and must be read after `position`."""
        elsewhere = position.deliveries - self.received
        if elsewhere != self._elsewhere:
            self._elsewhere = elsewhere
            is_current = stored.deliveries == position.deliveries and not self.changes
            self._shared_s = stored.shared_s if is_current else now_s
        waiting = self._waiting(stored)
        dropped = [sequence for sequence in waiting if sequence < first]
        left = sorted(sequence for sequence in waiting if sequence >= first and sequence > position.settled_up_to)
        record = RetryRecord(
            {sequence: waiting[sequence] for sequence in left[:MAX_STORED]},
            position.deliveries,
            self._shared_s,
            [*self._reported(stored), *dropped][-MAX_STORED:],
        )
        unstored = set(left[MAX_STORED:])
        merged = {sequence: due_s for sequence, due_s in self.changes.items() if sequence not in unstored}
        for sequence in unstored:
            self.note(sequence, waiting[sequence])
        return RetryCheck(record, merged, sum(waiting[each] > self._shared_s for each in dropped), len(dropped))

    def finish(self, check: RetryCheck, *, is_stored: bool) -> None:
        """Note that the losses of a check are reported. Changes that have happened since the check remain."""
        self.record = check.record
        for sequence, due_s in check.merged.items():
            is_needed = not is_stored and (due_s is None or sequence in check.record.due_s)
            if not is_needed and self.changes[sequence] == due_s:
                del self.changes[sequence]

    def _reported(self, stored: RetryRecord) -> list[int]:
        return sorted({*stored.reported, *self.record.reported})

    def _waiting(self, stored: RetryRecord) -> dict[int, float]:
        reported = set(self._reported(stored))
        return {
            sequence: max(due_s, stored.due_s.get(sequence, due_s))
            for sequence, due_s in {**stored.due_s, **self.changes}.items()
            if due_s is not None and sequence not in reported
        }

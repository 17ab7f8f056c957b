"""Derive the outcome of a test's events from the statistics of their subscribers. This module does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import NamedTuple


class SubscriberCounts(NamedTuple):
    """The counters of one subscribing behavior on one node.

    Attributes:
        node: a label that names the node and the behavior.
        group: the behavior's group. Every group receives all events, and its members share them.
        handled, failed, dropped: the counts. Every delivery attempt of a durable event counts.
        given_up: the number of events that were not handled and will not be retried.
    """

    node: str
    group: str
    handled: int = 0
    failed: int = 0
    dropped: int = 0
    given_up: int = 0

    @property
    def tried(self) -> int:
        """The number of events that have had their first attempt."""
        return self.handled + self.failed + self.dropped

    def since(self, was: SubscriberCounts) -> SubscriberCounts:
        """Return the change since earlier counts, or the full counts if the node has restarted."""
        if self.tried < was.tried:
            return self
        counts = self.handled - was.handled, self.failed - was.failed, self.dropped - was.dropped
        return SubscriberCounts(self.node, self.group, *counts, self.given_up - was.given_up)


class SubscriberTracker:
    """Tracks the progress of the subscribers during one test.

    The slowest group determines the result. A group that appears after the start is ignored.

    Args:
        before: the statistics at the start, which may be empty.

    Attributes:
        done: each subscriber's counts since the start, according to its latest report.
        silent: the subscribers that were missing from the latest poll.
    """

    def __init__(self, before: Sequence[SubscriberCounts]) -> None:
        self._before = {counts.node: counts for counts in before}
        self._groups = {counts.group for counts in before}
        self.done = {counts.node: SubscriberCounts(counts.node, counts.group) for counts in before}
        self.silent: list[str] = []

    def look(self, told: Sequence[SubscriberCounts]) -> bool:
        """Update the statistics, and return whether any subscriber has made progress."""
        done = {now.node: now.since(self._before.get(now.node, SubscriberCounts(now.node, now.group))) for now in told}
        moved = any(counts.tried and counts != self.done.get(node) for node, counts in done.items())
        self.done |= done
        self.silent = sorted(self.done.keys() - done.keys())
        return moved

    def waiting(self, sent: int) -> int:
        """Return the number of events that are known to wait for their first attempt."""
        return self._missing(sent, lambda counts: counts.tried)

    def open(self, sent: int) -> int:
        """Return the number of events that wait for an attempt or were lost."""
        return self._missing(sent, lambda counts: counts.handled + counts.given_up)

    def unhandled(self, sent: int) -> int:
        """Return the number of events that are open or were given up."""
        return self._missing(sent, lambda counts: counts.handled)

    def behind_s(self, sent: int, took_s: float) -> float:
        """Estimate the seconds needed for the waiting events, given that the other events took `took_s`."""
        waiting = self.waiting(sent)
        return waiting * took_s / max(1, sent - waiting)

    def _missing(self, sent: int, count: Callable[[SubscriberCounts], int]) -> int:
        sums = Counter[str]()
        for counts in self.done.values():
            sums[counts.group] += count(counts)
        return max(0, sent - min((sums[group] for group in self._groups), default=sent))

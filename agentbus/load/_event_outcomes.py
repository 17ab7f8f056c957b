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
        instance: the agent's id, which distinguishes processes with the same node name.
    """

    node: str
    group: str
    handled: int = 0
    failed: int = 0
    dropped: int = 0
    given_up: int = 0
    instance: str = ""

    @property
    def tried(self) -> int:
        """The number of events that have had their first attempt."""
        return self.handled + self.failed + self.dropped

    def since(self, was: SubscriberCounts) -> SubscriberCounts:
        """Return the change since earlier counts, or the full counts if the node has restarted."""
        if self.tried < was.tried:
            return self
        counts = self.handled - was.handled, self.failed - was.failed, self.dropped - was.dropped
        return SubscriberCounts(self.node, self.group, *counts, self.given_up - was.given_up, self.instance)


class SubscriberSample(NamedTuple):
    """A subscriber's counts, which arrived `at_s` seconds into the test, when the broker had `sent` events."""

    counts: SubscriberCounts
    at_s: float
    sent: int


class SubscriberTracker:
    """Tracks the progress of the subscribers during one test.

    The slowest group determines the result. A group that appears after the start is ignored.

    Args:
        before: the statistics at the start, which may be empty.

    Attributes:
        done: each subscriber's counts since the start, according to its latest report.
        silent: the subscribers that were missing from the latest poll.
        backlog: the most events that a group had not finished at any poll.
    """

    def __init__(self, before: Sequence[SubscriberCounts]) -> None:
        self._before = {(counts.node, counts.instance): counts for counts in before}
        self._groups = {counts.group for counts in before}
        self._idle_until_s = dict.fromkeys(self._groups, 0.0)
        self._last_handled_s: dict[str, float] = {}
        self.done = {key: counts.since(counts) for key, counts in self._before.items()}
        self.silent: list[str] = []
        self.backlog = 0

    def update(self, samples: Sequence[SubscriberSample], sent: int) -> bool:
        """Record a poll that ended after `sent` events, and return whether any subscriber has made progress."""
        progress = [self._record(sample) for sample in samples]
        self.silent = sorted({node for node, _ in self.done} - {sample.counts.node for sample in samples})
        earliest = {sample.counts.group: sample for sample in reversed(samples)}
        finished = self._sums(lambda counts: counts.handled + counts.given_up)
        for group in self._groups:
            sample = earliest.get(group)
            self.backlog = max(self.backlog, (sample.sent if sample else sent) - finished[group])
            if sample and group not in self._last_handled_s:
                self._idle_until_s[group] = max(0.0, sample.at_s)
        return any(progress)

    def _record(self, sample: SubscriberSample) -> bool:
        counts = sample.counts
        key, zero = (counts.node, counts.instance), counts.since(counts)
        previous = self.done.get(key, zero)
        current = self.done[key] = counts.since(self._before.get(key, zero))
        if current.handled > previous.handled:
            self._last_handled_s[counts.group] = sample.at_s
        return current != previous

    @property
    def started(self) -> bool:
        """Whether every group has handled an event."""
        return self._groups <= self._last_handled_s.keys()

    @property
    def handling_s(self) -> float:
        """The longest time from a group's first handled event to its last, rounded outwards to the nearest polls."""
        spans = (self._last_handled_s.get(group, since_s) - since_s for group, since_s in self._idle_until_s.items())
        return max(spans, default=0.0)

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
        sums = self._sums(count)
        return max(0, sent - min((sums[group] for group in self._groups), default=sent))

    def _sums(self, count: Callable[[SubscriberCounts], int]) -> Counter[str]:
        sums = Counter[str]()
        for counts in self.done.values():
            sums[counts.group] += count(counts)
        return sums


class EventHandling(NamedTuple):
    """The work of the slowest subscribers in one test.

    Attributes:
        handled: the number of events that every group has handled.
        seconds: the time from the first handled event to the last.
        backlog: the most events that were queued, running or waiting for a retry at once.
        unfinished: the number of events without an outcome when the test stopped waiting.
    """

    handled: int
    seconds: float
    backlog: int
    unfinished: int

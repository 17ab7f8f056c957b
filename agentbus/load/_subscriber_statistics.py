"""What became of the events of a test, by the statistics of the behaviors that hear them. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import NamedTuple


class Heard(NamedTuple):
    """What one agent's behavior has done so far, on one node.

    Attributes:
        node: names the node and the behavior.
        group: the behaviors of one group share the events, and each group gets all of them.
        handled, failed, dropped: its counts. Each attempt at a durable event counts.
        given_up: events that it has not handled, and will not try again.
    """

    node: str
    group: str
    handled: int = 0
    failed: int = 0
    dropped: int = 0
    given_up: int = 0

    @property
    def tried(self) -> int:
        """How many events do not wait for a first attempt any more."""
        return self.handled + self.failed + self.dropped

    def since(self, was: Heard) -> Heard:
        """What it has done since those counts; all, if its node has started again meanwhile."""
        if self.tried < was.tried:
            return self
        counts = self.handled - was.handled, self.failed - was.failed, self.dropped - was.dropped
        return Heard(self.node, self.group, *counts, self.given_up - was.given_up)


class Hearers:
    """The behaviors that hear the events of one test. The group with the fewest counts; one that begins later doesn't.

    Args:
        before: their statistics at the begin; empty if there are none.

    Attributes:
        done: what each has done since the begin, as it has last told.
        silent: those that were missing in the last look.
    """

    def __init__(self, before: Sequence[Heard]) -> None:
        self._before = {heard.node: heard for heard in before}
        self._groups = {heard.group for heard in before}
        self.done = {heard.node: Heard(heard.node, heard.group) for heard in before}
        self.silent: list[str] = []

    def look(self, told: Sequence[Heard]) -> bool:
        """Takes their present statistics. Returns whether one has done more."""
        done = {now.node: now.since(self._before.get(now.node, Heard(now.node, now.group))) for now in told}
        moved = any(heard.tried and heard != self.done.get(node) for node, heard in done.items())
        self.done |= done
        self.silent = sorted(self.done.keys() - done.keys())
        return moved

    def waiting(self, sent: int) -> int:
        """How many of the events wait for a first attempt, as far as that is known."""
        return self._missing(sent, lambda heard: heard.tried)

    def open(self, sent: int) -> int:
        """How many have come to no end: they wait for an attempt, or were lost."""
        return self._missing(sent, lambda heard: heard.handled + heard.given_up)

    def unhandled(self, sent: int) -> int:
        """How many are open, or were given up."""
        return self._missing(sent, lambda heard: heard.handled)

    def behind_s(self, sent: int, took_s: float) -> float:
        """Seconds that the waiting events take at the rate of the others, which took `took_s`."""
        waiting = self.waiting(sent)
        return waiting * took_s / max(1, sent - waiting)

    def _missing(self, sent: int, count: Callable[[Heard], int]) -> int:
        sums = Counter[str]()
        for heard in self.done.values():
            sums[heard.group] += count(heard)
        return max(0, sent - min((sums[group] for group in self._groups), default=sent))

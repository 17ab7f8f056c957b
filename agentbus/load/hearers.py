"""What became of the events of a test, by the statistics of the behaviors that hear them. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class Heard(NamedTuple):
    """What one agent's behavior has done so far, on one node."""

    node: str
    handled: int
    failed: int
    dropped: int

    @property
    def over(self) -> int:
        """How many events do not wait any more."""
        return self.handled + self.failed + self.dropped


class Hearers:
    """The behaviors that hear the events of one test.

    Args:
        before: their statistics at the begin; empty if the test may not ask for them.
        shared: whether each event is handled once, by one of them; else by each.

    Attributes:
        done: what each has done since the begin, as it has last told.
        silent: those that were missing in the last look.
    """

    def __init__(self, before: Sequence[Heard], *, shared: bool) -> None:
        self._before = {heard.node: heard for heard in before}
        self._together = sum if shared else min
        self.done = {node: Heard(node, 0, 0, 0) for node in self._before}
        self.silent: list[str] = []

    def look(self, told: Sequence[Heard]) -> None:
        """Takes their present statistics."""
        for now in told:
            was = self._before.get(now.node)
            if was is None or now.over < was.over:  # its node has started meanwhile
                was = Heard(now.node, 0, 0, 0)
            counts = (now.handled - was.handled, now.failed - was.failed, now.dropped - was.dropped)
            self.done[now.node] = Heard(now.node, *counts)
        self.silent = sorted(self.done.keys() - {heard.node for heard in told})

    def waiting(self, sent: int) -> int:
        """How many of the events have come to no end, as far as that is known."""
        return max(0, sent - self._together(heard.over for heard in self.done.values())) if self.done else 0

    def unhandled(self, sent: int) -> int:
        """How many were not handled: they wait, were lost or dropped, or their handler has failed."""
        return max(0, sent - self._together(heard.handled for heard in self.done.values())) if self.done else 0

    def behind_s(self, sent: int, took_s: float) -> float:
        """Seconds that the waiting events take at the rate of the others, which took `took_s`."""
        waiting = self.waiting(sent)
        return waiting * took_s / max(1, sent - waiting)

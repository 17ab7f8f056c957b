"""Decide which neighbours a learner sends to, and how long it waits for them. No I/O."""

from __future__ import annotations

from collections.abc import Collection

from ._topologies import CirculantGraph, Graph, is_connected, masses

CREDIT = 2.0
"""How long a learner may hold up its neighbours on average, in multiples of the usual time of a round."""

TICK_S = 0.001
"""Shorter times are not waited for."""


class Neighbours:
    """Tracks the progress of a learner's neighbours, so that a slow neighbour cannot stall the training.

    The usual time of a round is the time after which most of the learners have trained. Any extra time that a
    neighbour needs is taken from its credit, and each round adds twice the usual time to that credit. A neighbour
    without credit is late, and is not waited for until it has caught up. A slow neighbour therefore makes the rounds at
    most three times as long.

    Args:
        me: the learner's name.
        graph: the topology.

    Attributes:
        names: the sorted names of the learners that are online.
        connected: whether every learner's model can reach all other learners.
        to: the neighbours to which this learner sends shares.
        all: the union of `to` and `sources`.
        sources: the neighbours from which this learner receives shares.
        mass: the weight of this learner's model: see `masses`.
    """

    def __init__(self, me: str, graph: Graph) -> None:
        self._me = me
        self._graph = graph
        self.names: tuple[str, ...] = ()
        self._newest: dict[str, int] = {}
        self._late: set[str] = set()
        self._credit_s: dict[str, float] = {}  # only for neighbours that have used some credit
        self._usual_s: float | None = None  # of this round, as soon as it is known
        self._missing: set[str] = set()
        self.connected = True
        self.to: frozenset[str] = frozenset()
        self.sources: frozenset[str] = frozenset()
        self.all: frozenset[str] = frozenset()
        self.mass = 1.0

    def meet(self, others: Collection[str]) -> None:
        """Update the topology, given the other learners that are online."""
        names = tuple(sorted({*others, self._me}))
        if names == self.names:
            return
        self.names = names
        found = self._graph(names)
        there = frozenset(names)
        if not isinstance(self._graph, CirculantGraph):  # A circulant graph is always connected and valid.
            found = {name: there.intersection(found.get(name, ())) - {name} for name in names}
            self.connected = is_connected(found)
            self.mass = masses(found)[self._me]
        self.to = frozenset(found[self._me])
        self.sources = frozenset(name for name, others in found.items() if self._me in others)
        self.all = self.to | self.sources
        for kept in (self._newest, self._credit_s):
            for name in kept.keys() - there:
                del kept[name]
        self._late &= there

    @property
    def timely(self) -> frozenset[str]:
        """The neighbours that are not late. A late neighbour gets no shares, because it would not pass the mass on."""
        return self.all - self._late

    @property
    def distant(self) -> frozenset[str]:
        """The peers whose shares go only to other learners. A peer that has returned since `meet` is not among them."""
        return frozenset(self.names) - self.sources - {self._me}

    def hear(self, name: str, number: int, present: int) -> None:
        """Record that a learner has reached round `number`, while this learner is in round `present`."""
        self._newest[name] = max(number, self._newest.get(name, 0))
        if number >= present - 1:
            self._late.discard(name)

    def forget(self, name: str) -> None:
        """Stop counting a learner as ahead, until it reports another round."""
        self._newest.pop(name, None)

    def ahead(self, number: int) -> list[str]:
        """Return the learners that have trained for a later round than `number`, the most advanced first."""
        newest = sorted(((round_, name) for name, round_ in self._newest.items()), reverse=True)
        return [name for round_, name in newest if round_ > number]

    def missing(self, present: int, there: Collection[str]) -> set[str]:
        """Return the live neighbours, late or not, whose message for the round `present` has not arrived."""
        return {name for name in self.all.intersection(there) if self._newest.get(name, 0) < present}

    def give_up(self, present: int, there: Collection[str], now_s: float, patience_s: float) -> float | None:
        """Mark the neighbours whose time has run out as late. The first call in a round sets the usual time.

        Args:
            present: the current round.
            there: the learners that are alive.
            now_s: seconds since this learner began the round.
            patience_s: the longest wait for any neighbour, in seconds since the start of the round. It is raised to
                three times the usual time.

        Returns:
            The seconds until the next neighbour becomes late, or None if no neighbour is awaited.
        """
        missing = self.missing(present, there) - self._late
        if self._usual_s is None:
            self._usual_s = now_s
        usual_s = self._usual_s
        patience_s = self._longest_wait_s(patience_s)
        for name in self._missing - missing:
            self._credit_s[name] = self._credit_s.get(name, patience_s) - max(0.0, now_s - usual_s)
        self._missing = missing
        left_s = None
        for name in sorted(missing):
            wait_s = min(patience_s, usual_s + self._credit_s.get(name, patience_s)) - now_s
            if wait_s < TICK_S:
                self._late.add(name)
                self._credit_s[name] = 0.0
            else:
                left_s = wait_s if left_s is None else min(left_s, wait_s)
        return left_s

    def end(self, patience_s: float) -> None:
        """End the round, and refill the neighbours' credit."""
        for name, credit_s in list(self._credit_s.items()):
            self._credit_s[name] = min(self._longest_wait_s(patience_s), credit_s + CREDIT * (self._usual_s or 0.0))
        self._usual_s = None
        self._missing = set()

    def _longest_wait_s(self, patience_s: float) -> float:
        """A fast learner's own training time says nothing about how long the others need."""
        return max(patience_s, (1 + CREDIT) * (self._usual_s or 0.0))

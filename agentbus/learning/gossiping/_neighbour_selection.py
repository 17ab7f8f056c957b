"""Decide which neighbours a learner sends to, and which of them it waits for. No I/O."""

from __future__ import annotations

from collections.abc import Collection

from ._topologies import CirculantGraph, Graph, is_connected, masses


class Neighbours:
    """Tracks the progress of a learner's neighbours.

    A neighbour that has missed a round is late. It gets no shares until it has caught up.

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
        self._newest = {name: number for name, number in self._newest.items() if name in there}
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

    def end(self, present: int, there: Collection[str]) -> None:
        """End the round `present`, and mark the live neighbours that have missed it as late."""
        self._late |= self.missing(present, there)

"""Whom a learner sends to, and whom it waits for. Pure."""

from __future__ import annotations

from collections.abc import Collection

from ._topologies import CirculantGraph, Graph, is_connected, masses

CREDIT = 2.0
"""How long a learner may hold up its neighbours on average, in multiples of the usual time of a round."""

TICK_S = 0.001
"""Shorter times are not waited for."""


class Neighbours:
    """A learner's neighbours, and how far they are.

    The usual time of a round is that after which half of the neighbours have trained. What a neighbour needs beyond it
    is taken from its credit, and each round adds twice the usual time. One without credit is late: it is not waited for
    until it has caught up. So a slow neighbour makes the rounds three times as long at most, however slow it is.

    Args:
        me: the learner's name.
        graph: who sends to whom.

    Attributes:
        names: the learners that are there, sorted.
        connected: whether what each learner knows reaches all others.
        to: the neighbours that get its shares.
        all: these, and those whose shares it gets.
        sources: those whose shares it gets.
        mass: how much its model counts: see `graphs.masses`.
    """

    def __init__(self, me: str, graph: Graph) -> None:
        self._me = me
        self._graph = graph
        self.names: tuple[str, ...] = ()
        self._newest: dict[str, int] = {}
        self._late: set[str] = set()
        self._credit_s: dict[str, float] = {}  # of those that do not have all of it
        self._usual_s: float | None = None  # of this round, as soon as it is known
        self._missing: set[str] = set()
        self.connected = True
        self.to: frozenset[str] = frozenset()
        self.sources: frozenset[str] = frozenset()
        self.all: frozenset[str] = frozenset()
        self.mass = 1.0

    def meet(self, others: Collection[str]) -> None:
        """These learners are there, beside this one."""
        names = tuple(sorted({*others, self._me}))
        if names == self.names:
            return
        self.names = names
        found = self._graph(names)
        there = frozenset(names)
        if not isinstance(self._graph, CirculantGraph):  # which is connected, and has no links but these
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
        """The neighbours that are not late. One that is gets no shares: it would keep the mass to itself."""
        return self.all - self._late

    def hear(self, name: str, number: int, present: int) -> None:
        """A learner has trained for round `number`, or is in it; this one is in round `present`."""
        self._newest[name] = max(number, self._newest.get(name, 0))
        if number >= present - 1:
            self._late.discard(name)

    def forget(self, name: str) -> None:
        """Stop counting a learner as ahead, until it reports another round."""
        self._newest.pop(name, None)

    def ahead(self, number: int) -> list[str]:
        """The learners that have trained for later rounds than `number`, the newest first."""
        newest = sorted(((round_, name) for name, round_ in self._newest.items()), reverse=True)
        return [name for round_, name in newest if round_ > number]

    def give_up(self, present: int, there: Collection[str], now_s: float, patience_s: float) -> float | None:
        """Finds out who is late.

        Args:
            present: the round.
            there: the learners that are alive.
            now_s: seconds since this learner began the round.
            patience_s: seconds since then after which nobody is waited for.

        Returns:
            After how many seconds more there is something to find out; None if nobody is waited for.
        """
        asked = self.timely.intersection(there)
        missing = {name for name in asked if self._newest.get(name, 0) < present}
        if self._usual_s is None and 2 * len(missing) <= len(asked) + 1:
            self._usual_s = now_s
        usual_s = patience_s if self._usual_s is None else self._usual_s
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
        """The round is over."""
        for name, credit_s in list(self._credit_s.items()):
            self._credit_s[name] = min(patience_s, credit_s + CREDIT * (self._usual_s or 0.0))
        self._usual_s = None
        self._missing = set()

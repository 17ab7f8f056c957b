"""The topologies of gossip learning: graphs over the sorted names of the learners. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

import numpy as np

from ...errors import ConfigurationError

type Links = Mapping[str, Collection[str]]
"""The learners that each learner sends to, by name."""
type Graph = Callable[[Sequence[str]], Links]
"""A function that returns the links for a sorted list of learner names."""

STEPS = 1_000
"""The most iterations of push-sum that `masses` runs."""


@dataclass(frozen=True, slots=True)
class CirculantGraph:
    """A regular graph in which the learners form a circle, with two-way links at fixed distances.

    Attributes:
        kind: the name of the function that makes it.
        distances: returns the distances for a given number of learners.
    """

    kind: str
    distances: Callable[[int], Collection[int]]

    def __call__(self, names: Sequence[str]) -> Links:
        count = len(names)
        steps = sorted({step % count for far in self.distances(count) for step in (far, -far)} - {0}) if count else []
        return {name: tuple(names[(at + step) % count] for step in steps) for at, name in enumerate(names)}

    def __repr__(self) -> str:
        return f"{self.kind}()"


def ring() -> Graph:
    """Link each learner with its two neighbours in a circle. This has the least traffic, and converges slowest."""
    return CirculantGraph("ring", lambda _: (1,))


def exponential() -> Graph:
    """Arrange the learners in a circle, and link each to the learners 1, 2, 4, ... places away in both directions.

    With `n` learners, each has about ``2 log2(n)`` neighbours, and an update reaches all learners in ``log2(n)`` rounds
    (Assran et al. 2019, who use one-way links).
    """
    return CirculantGraph("exponential", lambda count: [1 << power for power in range((count // 2).bit_length())])


def complete() -> Graph:
    """Link each learner with every other learner."""
    return CirculantGraph("complete", range)


@dataclass(frozen=True, slots=True)
class ExplicitGraph:
    """A fixed list of links. Links of learners that are offline are left out."""

    to: Links

    def __call__(self, names: Sequence[str]) -> Links:
        return {name: tuple(other for other in names if other in self.to.get(name, ())) for name in names}


def links(to: Links) -> Graph:
    """Define your own one-way links, such as ``links({"a": ["b"], "b": ["c"], "c": ["a"]})``.

    For links that depend on who is online, pass a function as ``Gossip(graph=...)`` instead. It maps the learners'
    sorted names to such a dictionary.

    Raises:
        ConfigurationError: `to` is not a dictionary from names to lists of names.
    """
    given = cast("Mapping[Any, Any]", to)
    right = isinstance(given, Mapping) and all(  # pyright: ignore[reportUnnecessaryIsInstance]
        isinstance(name, str)
        and not isinstance(others, str)
        and isinstance(others, Collection)
        and all(isinstance(other, str) for other in cast("Collection[object]", others))
        for name, others in given.items()
    )
    if not right:
        raise ConfigurationError(
            f"links({to!r}) is not valid. Map each sender to its receivers, as in links({{'a': ['b'], 'b': ['a']}})"
        )
    return ExplicitGraph({name: frozenset(others) for name, others in to.items()})


def is_connected(to: Links) -> bool:
    """Return whether every learner can reach every other learner."""
    back: dict[str, list[str]] = {name: [] for name in to}
    for name, others in to.items():
        for other in others:
            back[other].append(name)
    return all(len(_reached(way)) == len(to) for way in (to, back))


def masses(to: Links) -> dict[str, float]:
    """Return the steady-state mass of each learner in push-sum.

    All learners start with a mass of 1, and in each round divide it among themselves and their receivers. The result is
    1 for each learner if all have as many incoming as outgoing links.
    """
    place = {name: at for at, name in enumerate(to)}
    links = [(place[name], place[other]) for name, others in to.items() for other in (name, *others)]
    giver, taker = np.array(links, np.intp).reshape(-1, 2).T
    parts = np.bincount(giver, minlength=len(to))
    found = np.ones(len(to))
    for _ in range(STEPS):
        before, found = found, np.bincount(taker, (found / parts)[giver], len(to))
        if np.allclose(before, found, rtol=0.0, atol=1e-9):
            break
    return dict(zip(to, found.tolist(), strict=True))


def _reached(to: Links) -> set[str]:
    found: set[str] = set()
    ahead = list(to)[:1]
    while ahead:
        name = ahead.pop()
        if name not in found:
            found.add(name)
            ahead.extend(to[name])
    return found

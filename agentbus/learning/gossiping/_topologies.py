"""Who sends to whom: graphs over the sorted names of the learners. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias, cast

import numpy as np

from ...errors import ConfigurationError

Links: TypeAlias = Mapping[str, Collection[str]]
"""The learners that each one sends to, by name."""
Graph: TypeAlias = Callable[[Sequence[str]], Links]
"""Makes the links between learners of the names given, which are sorted."""

STEPS = 1_000
"""Rounds of push-sum after which `masses` takes what it has."""


@dataclass(frozen=True, slots=True)
class CirculantGraph:
    """A regular graph: all learners stand in a circle, and each is linked with those at the same distances, both ways.

    Attributes:
        kind: the name of the function that makes it.
        distances: those for so many learners.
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
    """Each learner with the two beside it: the least traffic, and the slowest to agree."""
    return CirculantGraph("ring", lambda _: (1,))


def exponential() -> Graph:
    """Each learner with those at the distances 1, 2, 4 and so on: `n` learners have about ``2 log2(n)`` neighbours, and
    news reach all in ``log2(n)`` rounds (Assran et al. 2019, there with one-way links)."""
    return CirculantGraph("exponential", lambda count: [1 << power for power in range((count // 2).bit_length())])


def complete() -> Graph:
    """Each learner with every other one."""
    return CirculantGraph("complete", range)


@dataclass(frozen=True, slots=True)
class ExplicitGraph:
    """Links that were written down. Those of learners that are not there are left out."""

    to: Links

    def __call__(self, names: Sequence[str]) -> Links:
        return {name: tuple(other for other in names if other in self.to.get(name, ())) for name in names}


def links(to: Links) -> Graph:
    """Your own one-way links: ``links({"a": ["b"], "b": ["c"], "c": ["a"]})``. For links that depend on who is there,
    write a function from the sorted names to such a dictionary.

    Raises:
        ConfigurationError: it is no dictionary from names to lists of names.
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
        raise ConfigurationError(f"links({to!r}): write who sends to whom: links({{'a': ['b'], 'b': ['a']}})")
    return ExplicitGraph({name: frozenset(others) for name, others in to.items()})


def is_connected(to: Links) -> bool:
    """Whether what each learner knows reaches every other one."""
    back: dict[str, list[str]] = {name: [] for name in to}
    for name, others in to.items():
        for other in others:
            back[other].append(name)
    return all(len(_reached(way)) == len(to) for way in (to, back))


def masses(to: Links) -> dict[str, float]:
    """What each learner has in the end if all begin with a mass of 1, and in each round divide what they have among
    themselves and those that they send to. It is 1 for each where all have as many links in as out."""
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

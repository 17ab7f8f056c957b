"""The tree of a chain of messages, and which of them are shown when there are too many. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from agentbus.messaging._cause_history import place_of

from ._chain_search import Chain


class Branch(NamedTuple):
    """A message in the tree, or a place for some that are not shown.

    Attributes:
        id: the message's; empty for those that are not shown.
        lasts: for its ancestors below the first message, and for itself, whether they are the last of their kind.
        hidden: how many are not shown here, without those that they have caused.
    """

    id: str
    lasts: tuple[bool, ...]
    hidden: int = 0


class Tree:
    """A chain as a tree.

    Args:
        chain: what is known of it.

    Attributes:
        first, wanted: the ids of the chain's first message, and of the one that is asked for.
        size: how many messages there are.
    """

    def __init__(self, chain: Chain) -> None:
        self.first, self.wanted = chain.first, chain.wanted
        self._above: dict[str, str] = {}
        known = chain.messages
        for message in sorted(known.values(), key=lambda each: (each.at_us, place_of(each.id))):
            if message.id == self.first:
                continue
            cause = message.cause or self.first
            if cause not in known and cause != self.first:
                self._above.setdefault(cause, self.first)  # nobody has kept it, so its own cause is not known
            self._above[message.id] = cause
        self._below: dict[str, list[str]] = {}
        for each, cause in self._above.items():
            self._below.setdefault(cause, []).append(each)
        self.size = len(self._chosen(len(self._above) + 1))

    def branches(self, limit: int) -> Iterator[Branch]:
        """The messages, each before those that it has caused. Of more than `limit`, those are shown that the wanted one
        has caused, nearest first, and then those nearest to the first one; always the way from the first to the
        wanted."""
        chosen = self._chosen(limit)
        waiting = [Branch(self.first, ())]
        while waiting:
            here = waiting.pop()
            yield here
            below = self._below.get(here.id, [])
            shown = [each for each in below if each in chosen]
            if hidden := len(below) - len(shown):
                waiting.append(Branch("", (*here.lasts, True), hidden))
            last = "" if hidden or not shown else shown[-1]
            waiting += [Branch(each, (*here.lasts, each == last)) for each in reversed(shown)]

    def _chosen(self, limit: int) -> set[str]:
        way: list[str] = []
        above: str | None = self.wanted
        while above is not None and above != self.first and above not in way:
            way.append(above)
            above = self._above.get(above)
        chosen = {self.first, *(way if above == self.first else ())}
        for start in (self.wanted, self.first):
            waiting, seen = deque([start] if start in chosen else ()), {start}
            while waiting:
                for each in self._below.get(waiting.popleft(), ()):
                    if each not in seen and (each in chosen or len(chosen) < limit):
                        seen.add(each)
                        chosen.add(each)
                        waiting.append(each)
        return chosen

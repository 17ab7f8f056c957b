"""Finds the agents of a node that have done something, without copying the counters of those that have not."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from ._counters import AgentStatistics

AT_ONCE = 1_000
"""Agents that one look may always take."""
LOOKS = 10
"""Looks within which a round ends that finds little, however many agents there are."""
CHANGED = 4
"""The share of them that one look returns at most is one in `CHANGED`: to copy counters takes longer."""


class Counted(Protocol):
    """An agent with counters."""

    def events(self) -> int:
        """The sum of all counts of its messages; another number after each message."""
        ...

    def statistics(self) -> AgentStatistics:
        """The counts of this moment."""
        ...


class Activity:
    """What has changed since one reader last looked. It looks at all agents in rounds, a part of them in each call, so
    that a node with many agents is not held up.

    Args:
        agents: the node's, by name; read in each round.
    """

    def __init__(self, agents: Mapping[str, Counted]) -> None:
        self._agents = agents
        self._known: dict[str, int | None] = {}  # None: messages waited, so that it is read again
        self._round: list[str] = []
        self._looked = self._part = 0
        self._gone: set[str] = set()

    @property
    def complete(self) -> bool:
        """Whether the next look begins a new round."""
        return self._looked >= len(self._round)

    def look(self) -> list[AgentStatistics]:
        """Looks at the next part of the agents. Returns those that are new, that have counted a message since the last
        look, or in whose mailboxes messages wait or have waited."""
        if self.complete:
            self._begin()
        changed: list[AgentStatistics] = []
        for name in self._round[self._looked : self._looked + self._part]:
            if len(changed) * CHANGED >= self._part:
                break
            self._looked += 1
            agent = self._agents.get(name)
            if agent is None:
                continue
            events = agent.events()
            if self._known.get(name) == events:
                continue
            statistics = agent.statistics()
            self._known[name] = None if statistics.queued else events
            changed.append(statistics)
        return changed

    def take_gone(self) -> set[str]:
        """The agents that have gone; each is told once."""
        gone, self._gone = self._gone, set()
        return gone

    def _begin(self) -> None:
        self._round, self._looked = list(self._agents), 0
        self._part = max(AT_ONCE, -(-len(self._round) // LOOKS))
        gone = self._known.keys() - self._agents.keys()
        for name in gone:
            del self._known[name]
        self._gone |= gone

"""Finds the agents of a node whose counters have changed, without copying the counters of idle agents."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from ._counters import AgentStatistics

AT_ONCE = 1_000
"""The minimum number of agents that one poll may check."""
LOOKS = 10
"""The number of polls in which a pass over mostly idle agents completes, however many agents there are."""
CHANGED = 4
"""One poll returns at most one in `CHANGED` of the agents that it may check, because copying counters is slow."""


class Counted(Protocol):
    """An agent with counters."""

    def events(self) -> int:
        """Return the sum of the agent's message counters, which changes with each message."""
        ...

    def statistics(self) -> AgentStatistics:
        """Return a snapshot of the agent's counters."""
        ...


class Activity:
    """Tracks which agents have been active since a reader's last poll.

    Checking all agents at once would block the event loop of a large node, so each poll checks only a slice of them.

    Args:
        agents: The node's agents by name. The mapping is read again for each pass.
    """

    def __init__(self, agents: Mapping[str, Counted]) -> None:
        self._agents = agents
        self._known: dict[str, int | None] = {}  # None: messages were queued, so read the agent again
        self._round: list[str] = []
        self._looked = self._part = 0
        self._gone: set[str] = set()

    @property
    def complete(self) -> bool:
        """Whether the next poll starts a new pass."""
        return self._looked >= len(self._round)

    def look(self) -> list[AgentStatistics]:
        """Check the next slice of agents.

        Returns:
            The statistics of agents that are new, have counted a message since the last poll, or have or had queued
            messages.
        """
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
        """Return the agents that were removed since the last call."""
        gone, self._gone = self._gone, set()
        return gone

    def _begin(self) -> None:
        self._round, self._looked = list(self._agents), 0
        self._part = max(AT_ONCE, -(-len(self._round) // LOOKS))
        gone = self._known.keys() - self._agents.keys()
        for name in gone:
            del self._known[name]
        self._gone |= gone

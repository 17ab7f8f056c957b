"""What a node reports of its agents' load, in an amount that does not grow with the agents that do nothing. Pure.

A report names the agents that have worked lately, and of each group a few of the others; of the rest it says how many
there are. Invariant: each report is whole. So a node that joins late knows all from the first one, and the next one
makes up for one that was lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice

from ...observability._counters import AgentStatistics
from ._model import Load
from ._rates import Rates

NAMED = 16
"""Agents at rest that a report names, of each group: enough to compare others with, also for a node whose release
does not know that there are more."""


class Loads:
    """One node's.

    Args:
        rest_s: seconds without work for which an agent is still named. A value that others remember must be older
            before they hear no more of it.
    """

    def __init__(self, rest_s: float) -> None:
        self._rest_s = rest_s
        self._rates = Rates()
        self._working: dict[str, tuple[Load, float]] = {}
        self._resting: dict[str, dict[str, None]] = {}

    def take(self, agents: Iterable[AgentStatistics], now: float) -> None:
        """Takes the counts of agents that are new, or have done something."""
        for agent in agents:
            load = self._rates.of(agent)
            resting = self._resting.setdefault(load.group, {})
            if load.rests and agent.name not in self._working:
                resting[agent.name] = None
            else:
                resting.pop(agent.name, None)
                self._working[agent.name] = (load, now)

    def forget(self, names: Iterable[str]) -> None:
        """Forgets agents that are gone."""
        for name in names:
            self._rates.forget(name)
            self._working.pop(name, None)
            for resting in self._resting.values():
                resting.pop(name, None)

    def report(self, now: float) -> tuple[list[Load], Mapping[str, int]]:
        """The loads since the last report, and by group how many agents rest that are not named."""
        loads = [load for load, _ in self._working.values()]
        unnamed: dict[str, int] = {}
        for group, resting in self._resting.items():
            loads += [Load(name, group, -1.0, -1.0, 0) for name in islice(resting, NAMED)]
            if len(resting) > NAMED:
                unnamed[group] = len(resting) - NAMED
        for name, (load, at) in list(self._working.items()):
            if not load.rests:
                self._working[name] = (load._replace(latency_s=-1.0, error_rate=-1.0), at)
            elif now - at > self._rest_s:
                del self._working[name]
                self._resting[load.group][name] = None
        return loads, unnamed

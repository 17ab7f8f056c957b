"""Build a node's load reports, whose size does not grow with the number of idle agents. This module does no I/O.

A report lists the recently active agents and a few idle agents of each group. It only counts the other idle agents.
Every report is complete in itself, so a node that joins late needs only one report, and a lost report is replaced by
the next.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice

from ...observability._counters import AgentStatistics
from ._counter_rates import Rates
from ._model import Load

NAMED = 16
"""The number of idle agents per group that a report lists.

These are enough for a comparison, even on a node of an older release that ignores the count of unlisted agents.
"""


class LoadReporter:
    """Tracks which agents of this node are active or idle, and builds the reports.

    Args:
        rest_s: seconds for which an idle agent is still listed. Other nodes must consider its last value stale before
            it disappears from the reports.
    """

    def __init__(self, rest_s: float) -> None:
        self._rest_s = rest_s
        self._rates = Rates()
        self._working: dict[str, tuple[Load, float]] = {}
        self._resting: dict[str, dict[str, None]] = {}

    def take(self, agents: Iterable[AgentStatistics], now: float) -> None:
        """Update the counts of agents that are new or have been active."""
        for agent in agents:
            load = self._rates.of(agent)
            resting = self._resting.setdefault(load.group, {})
            if load.rests and agent.name not in self._working:
                resting[agent.name] = None
            else:
                resting.pop(agent.name, None)
                self._working[agent.name] = (load, now)

    def forget(self, names: Iterable[str]) -> None:
        """Remove agents that have stopped."""
        for name in names:
            self._rates.forget(name)
            self._working.pop(name, None)
            for resting in self._resting.values():
                resting.pop(name, None)

    def report(self, now: float) -> tuple[list[Load], Mapping[str, int]]:
        """Return the loads since the previous report, and the number of unlisted idle agents in each group."""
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

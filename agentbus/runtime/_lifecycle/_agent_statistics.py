"""Collects the counters of an agent from its workers and meters."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Protocol

from ...agents._behavior_specs import TURNS_OF
from ...messaging._bus import Bus
from ...observability._counters import AgentStatistics, Backlog, Counters
from .._durable._worker_check import is_durable_worker
from ._agent_view import AgentHost


class StatisticsSource(Protocol):
    """Measurements of one agent that a higher layer takes, such as those of language models."""

    outcomes: dict[str, Counters]
    """How the durable turns of each method have ended."""

    def add_to(self, statistics: AgentStatistics) -> AgentStatistics:
        """Return the statistics with a copy of these measurements."""
        ...

    def details(self, query: str) -> dict[str, object]:
        """Return further fields for the reply to a discovery query that has a body."""
        ...


class StatisticsSources(dict[str, StatisticsSource]):
    """The sources of a node, by the agent's name: ``bus.shared(StatisticsSources)``."""

    def __init__(self, _bus: Bus) -> None:
        super().__init__()


def snapshot(host: AgentHost, restarts: int, ticks: Mapping[str, Counters]) -> AgentStatistics:
    """Returns a copy of an agent's counters."""
    source = host.port.bus.shared(StatisticsSources).get(host.name)
    behaviors: dict[str, Counters] = {}
    durables: dict[str, Backlog] = {}
    queued = 0
    for name, worker in host.workers.items():
        queued += worker.queued
        behaviors[name] = worker.counters.copy()
        if is_durable_worker(worker):  # one durable name may cover several types
            before, own = durables.get(worker.durable, Backlog()), worker.backlog
            durables[worker.durable] = Backlog(before.waiting + own.waiting, before.retrying + own.retrying)
    for name in [name for name in behaviors if name.startswith(TURNS_OF)] if durables else ():
        method = name.removeprefix(TURNS_OF)
        outcomes = source.outcomes.get(method, Counters()) if source else Counters()
        behaviors[method] = _of_turns(behaviors[method], behaviors.pop(name), outcomes)
    for name, counters in ticks.items():
        behaviors[name] = counters.copy()
    statistics = AgentStatistics(
        name=host.name,
        state=host.reported_state,
        restarts=restarts,
        queued=queued,
        behaviors=behaviors,
        durables=durables,
        limits={} if host.limits is None else host.limits.statistics(),
        skipped_repetitions=host.port.skipped_repetitions,
    )
    return source.add_to(statistics) if source else statistics


def _of_turns(requests: Counters, deliveries: Counters, outcomes: Counters) -> Counters:
    """Combines the counters of a durable method. The handler of its request only reads the turn's journal."""
    return replace(
        outcomes,
        received=deliveries.received + outcomes.received,
        failed=outcomes.failed + deliveries.failed,
        refused=outcomes.refused + deliveries.refused,
        broken=outcomes.broken + deliveries.broken,
        retried=deliveries.retried,
        dropped=requests.dropped,
        malformed=requests.malformed + deliveries.malformed,
        limited=requests.limited,
        dead_lettered=deliveries.dead_lettered,
        lost=deliveries.lost,
        busy_s=deliveries.busy_s,
        last_error=outcomes.last_error or deliveries.last_error,
    )

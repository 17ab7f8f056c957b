"""Convert a node's cumulative counters to rates since the previous reading. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2s

from ..._lowlevel.telemetry import AgentStatistics, NodeStatistics
from ...faults import ERRING, OVERLOADED, SLOW
from ...peers import PeerId
from ._config import WatchConfig
from ._model import ERRORS, LATENCY, QUEUE, Load, Measured


class Rates:
    """Computes each agent's load from the change in its counters."""

    def __init__(self) -> None:
        self._before: dict[str, tuple[int, int, int, float]] = {}

    def since(self, statistics: NodeStatistics) -> list[Load]:
        """Return the load of each agent since the previous call. Only messages count, and timer ticks do not."""
        for name in self._before.keys() - statistics.agents.keys():
            self.forget(name)
        return [self.of(agent) for _, agent in sorted(statistics.agents.items())]

    def of(self, agent: AgentStatistics) -> Load:
        """Return the load of one agent since the previous call for that agent."""
        counts, old = _counts(agent), self._before.get(agent.name, (0, 0, 0, 0.0))
        self._before[agent.name] = counts
        done, errors, dropped, busy_s = counts[0] - old[0], counts[1] - old[1], counts[2] - old[2], counts[3] - old[3]
        return Load(
            agent=agent.name,
            group=_group(agent),
            latency_s=busy_s / done if done > 0 else -1.0,
            error_rate=errors / done if done > 0 else -1.0,
            queued=agent.queued + max(0, dropped),
            messages=max(0, done),
        )

    def forget(self, name: str) -> None:
        """Remove an agent that has stopped."""
        self._before.pop(name, None)


def _counts(agent: AgentStatistics) -> tuple[int, int, int, float]:
    """Return the numbers of ended, failed and dropped messages, and the seconds spent in handlers.

    Malformed messages and messages above a sender's rate limit do not count, because they are the sender's fault. A
    durable event fails only once, so that the retries of one bad event cannot convict an agent.
    """
    active = [counters for counters in agent.behaviors.values() if counters.received]
    overdue = sum(counters.overdue for counters in active)
    return (
        overdue + sum(counters.handled + counters.failed + counters.refused - counters.retried for counters in active),
        overdue + sum(counters.failed + counters.broken - counters.retried for counters in active),
        sum(counters.dropped - counters.limited for counters in active),
        sum(counters.busy_s for counters in active),
    )


def _group(agent: AgentStatistics) -> str:
    return blake2s(" ".join(sorted(agent.behaviors)).encode(), digest_size=4).hexdigest()


def measured(loads: Iterable[Load], node: str, epoch: int, config: WatchConfig) -> list[Measured]:
    """Convert a node's report to measurements that can be compared."""
    values: list[Measured] = []
    for load in loads:
        agent = PeerId(load.agent, epoch)
        if load.latency_s >= 0:
            values.append(Measured(agent, node, LATENCY, load.latency_s, load.group, SLOW, config.latency_floor_s))
        if load.error_rate >= 0:
            rate, floor = load.error_rate, config.error_floor
            values.append(Measured(agent, node, ERRORS, rate, load.group, ERRING, floor, load.messages))
        values.append(Measured(agent, node, QUEUE, load.queued, load.group, OVERLOADED, config.queue_floor))
    return values

"""Report this node's load, probe other nodes, and find abnormal agents."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from math import inf

from ..agents._handler_context import Context
from ..faults import SLOW
from ..observability._counters import AgentStatistics
from ..peers import PeerId
from ._codec import LoadReport, Probe, ProbeEcho, from_report, to_report
from .verdicts._model import Finding, Witness
from .watch._counter_rates import Rates, measured
from .watch._machine import Watch
from .watch._model import LAG, REPLY, Gauges, Load, Measured, Suspicion

NODES = "nodes"
"""The group name for measurements of whole nodes."""
MAX_PROBES = 1024
"""The maximum number of unanswered probes. The oldest are dropped."""
NAMED = 16
"""The number of idle agents per group that a report lists.

These are enough for a comparison, even on a node of an older release that ignores the count of unlisted agents.
"""


class LoadReporter:
    """Tracks which agents of this node are active or idle, and builds the reports. This class does no I/O.

    The size of a report must not grow with the number of idle agents. A report therefore lists the recently active
    agents and a few idle agents of each group, and only counts the other idle agents. Every report is complete in
    itself, so a node that joins late needs only one report, and a lost report is replaced by the next.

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


class LoadObserver:
    """Performs the I/O for `Watch`: it sends load reports and probes, and feeds in the measurements.

    Args:
        ctx: the agent's context.
        me: the agent that represents this node.
        gauges: the application's measurements.
        watch: the state machine.
    """

    def __init__(self, ctx: Context, me: Witness, gauges: Sequence[Gauges], watch: Watch) -> None:
        self._ctx = ctx
        self._me = me
        self._gauges = gauges
        self._config = watch.config
        self._watch = watch
        self._activity = ctx.activity()
        self._loads = LoadReporter(watch.config.stale_s)
        self._probes: dict[int, tuple[str, float]] = {}
        self._number = 0
        self._to_probe: list[str] = []
        self._probe_at = self._report_at = -inf
        self._lag_s = 0.0

    # -- sending ---------------------------------------------------------------------------------------------------

    async def act(self, now: float, late_s: float) -> list[Suspicion]:
        """Send the reports and probes that are due. Return the abnormal agents once per report interval.

        Args:
            now: the current time.
            late_s: the delay of this call, in seconds.
        """
        self._watch.late(late_s, now)
        self._lag_s = max(self._lag_s, late_s)
        if now >= self._probe_at:
            self._probe_at = now + self._config.probe_s
            await self._probe(now)
        if now < self._report_at and self._activity.complete:
            return []
        if self._activity.complete:
            self._report_at = now + self._config.report_s
        self._loads.take(self._activity.look(), now)
        if not self._activity.complete:
            return []  # A large node is scanned over several ticks.
        await self._report(now)
        for gauge in self._gauges:
            self._watch.take(gauge.measured(), now)
        return self._watch.suspicions(now)

    async def _report(self, now: float) -> None:
        self._loads.forget(self._activity.take_gone())
        report = to_report(self._me, self._lag_s, *self._loads.report(now))
        self._lag_s = 0.0
        self._take_report(report, now)
        nodes = self._others()
        if not self._config.fanout or len(nodes) <= self._config.fanout:
            await self._ctx.publish(report, topic="all")
            return
        for node in self._ctx.rng.sample(nodes, self._config.fanout):
            await self._ctx.publish(report, topic=node)

    async def _probe(self, now: float) -> None:
        if not self._to_probe:
            self._to_probe = self._others()
            self._ctx.rng.shuffle(self._to_probe)
        if not self._to_probe:
            return
        node = self._to_probe.pop()
        self._number += 1
        self._probes[self._number] = (node, now)
        while len(self._probes) > MAX_PROBES:
            del self._probes[next(iter(self._probes))]
        await self._ctx.publish(Probe(node=self._me.node, number=self._number), topic=node)

    def _others(self) -> list[str]:
        return sorted(set(self._watch.living.nodes().values()) - {self._me.node})

    # -- receiving -------------------------------------------------------------------------------------------------

    def hear_report(self, report: LoadReport, now: float) -> None:
        """Process another node's load report. The caller has verified its sender."""
        if report.node != self._me.node:
            self._take_report(report, now)

    def _take_report(self, report: LoadReport, now: float) -> None:
        who, loads = from_report(report)
        self._watch.heard(who, now)
        self._watch.rest(who.node, report.resting, now)
        lag = Measured(who.id, who.node, LAG, report.lag_s, NODES, SLOW, self._config.latency_floor_s)
        self._watch.take([lag, *measured(loads, who.node, who.id.epoch, self._config)], now)

    def hear_echo(self, echo: ProbeEcho, now: float) -> None:
        """Process the reply to a probe. A single lost reply is ignored, and only lasting silence counts."""
        node, sent = self._probes.pop(echo.number, ("", 0.0))
        if node != echo.node:
            return
        who = Witness(PeerId(echo.by, echo.epoch), echo.node)
        self._watch.heard(who, now)
        self._watch.take([Measured(who.id, node, REPLY, now - sent, NODES, SLOW, self._config.latency_floor_s)], now)

    async def reproduce(self, kind: str, accused: PeerId, evidence: str) -> Finding:
        """Check another node's suspicion against this node's own measurements."""
        return self._watch.finding(kind, accused, evidence, self._ctx.now())

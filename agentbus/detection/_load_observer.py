"""Report this node's load, probe other nodes, and find abnormal agents."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from math import inf

from .._lowlevel.telemetry import AgentStatistics
from .._support._peer_roles import is_service
from ..agents._handler_context import Context
from ..faults import SLOW
from ..peers import PeerId
from ._codec import LoadReport, Probe, ProbeEcho, from_report, to_report
from ._monitor_ring import monitors_of
from .verdicts._model import Finding, Witness
from .watch._counter_rates import Rates, measured
from .watch._machine import Watch
from .watch._model import LAG, REPLY, Gauges, Load, Measured, Suspicion

NODES = "nodes"
"""The group name for measurements of whole nodes."""
MAX_PROBES = 1024
"""The maximum number of unanswered probes. The oldest are dropped."""
RING_S = 10.0
"""Seconds after which the monitors are chosen again although no peer has changed, because the voters may have."""
NAMED = 16
"""The number of idle agents per group that a report lists.

A small group is thus listed in full. An agent that has just left the list counts twice for a while, by its last value
and among the unlisted agents, which would distort the comparison within a small group.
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
                self._working[name] = (load._replace(latency_s=-1.0, error_rate=-1.0, messages=0, behaviors=()), at)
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
        votes: returns whether a node may vote.
    """

    def __init__(
        self,
        ctx: Context,
        me: Witness,
        gauges: Sequence[Gauges],
        watch: Watch,
        votes: Callable[[str], bool],
    ) -> None:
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
        self._probe_at = self._report_at = self._reported_at = -inf
        self._lag_s = 0.0
        self._votes = votes
        self._fleet: Mapping[PeerId, str] | None = None
        self._ring_at = -inf
        self._unmeasured: set[str] = set()  # the names of this node's services
        self._others: list[str] = []
        self._monitors: list[str] = []  # the nodes that measure this node
        self._watched: set[str] = set()  # the nodes that this node measures
        self._broadcasters: dict[str, float] = {}  # when each node last sent a report to all nodes

    # -- sending ---------------------------------------------------------------------------------------------------

    async def act(self, now: float, late_s: float) -> list[Suspicion]:
        """Send the reports and probes that are due. Return the abnormal agents once per report interval.

        Args:
            now: the current time.
            late_s: the delay of this call, in seconds.
        """
        self._watch.late(late_s, now)
        self._lag_s = max(self._lag_s, late_s)
        self._choose_neighbours(now)
        if now >= self._probe_at:
            self._probe_at = now + self._config.probe_s
            await self._probe(now)
        if now < self._report_at and self._activity.complete:
            return []
        if self._activity.complete:
            self._report_at = now + self._config.report_s
        self._loads.take((agent for agent in self._activity.look() if agent.name not in self._unmeasured), now)
        if not self._activity.complete:
            return []  # A large node is scanned over several ticks.
        await self._report(now)
        for gauge in self._gauges:
            self._watch.take(gauge.measured(), now)
        return self._watch.suspicions(now)

    async def _report(self, now: float) -> None:
        self._loads.forget(self._activity.take_gone())
        config, (loads, resting) = self._config, self._loads.report(now)
        idle = self._lag_s <= config.latency_floor_s and all(load.rests for load in loads)
        if idle and config.monitors and now - self._reported_at < config.stale_s / 4:
            return
        report = to_report(self._me, self._lag_s, loads, resting)
        self._lag_s, self._reported_at = 0.0, now
        self._take_report(report, now)
        for topic in self._recipients(now):
            await self._ctx.publish(report, topic=topic)

    def _recipients(self, now: float) -> Sequence[str]:
        """Return the topics to which a report is sent."""
        config = self._config
        if not config.monitors:
            sampled = 0 < config.fanout < len(self._others)
            return self._ctx.rng.sample(self._others, config.fanout) if sampled else ["all"]
        self._broadcasters = {node: at for node, at in self._broadcasters.items() if now - at < config.stale_s}
        if len(self._others) <= config.monitors:
            return ["all"]
        # A node that reports to all nodes may have other settings. It would accuse this node of silence.
        return sorted({*self._monitors, *self._broadcasters})

    async def _probe(self, now: float) -> None:
        if not self._to_probe:
            self._to_probe = sorted(self._watched)
            self._ctx.rng.shuffle(self._to_probe)
        if not self._to_probe:
            return
        node = self._to_probe.pop()
        self._number += 1
        self._probes[self._number] = (node, now)
        while len(self._probes) > MAX_PROBES:
            del self._probes[next(iter(self._probes))]
        await self._ctx.publish(Probe(node=self._me.node, number=self._number), topic=node)

    def _choose_neighbours(self, now: float) -> None:
        fleet, me = self._watch.living.nodes(), self._me.node
        if fleet is self._fleet and now < self._ring_at:
            return
        self._fleet, self._ring_at = fleet, now + RING_S
        if not self._config.monitors:
            self._others = sorted(set(fleet.values()) - {me})
            self._watched = set(self._others)
            return
        self._unmeasured = {peer.id.name for peer in self._watch.living.alive() if peer.node == me and is_service(peer)}
        self._loads.forget(self._unmeasured)
        self._others = sorted({node for agent, node in fleet.items() if agent.name == self._ctx.me} - {me})
        monitors = monitors_of([me, *self._others], self._config.monitors, self._votes)
        self._monitors = monitors[me]
        self._watched = {node for node in self._others if me in monitors[node]}
        self._watch.retain_reporters(self._watched)

    # -- receiving -------------------------------------------------------------------------------------------------

    def hear_report(self, report: LoadReport, now: float, *, to_all: bool) -> None:
        """Process another node's load report. The caller has verified its sender."""
        if report.node == self._me.node:
            return
        if to_all and self._config.monitors:
            self._broadcasters[report.node] = now
        self._take_report(report, now)

    def _note_report(self, who: Witness, now: float) -> None:
        if not self._config.monitors or who.node in self._watched:  # Only these nodes must keep reporting.
            self._watch.heard(who, now)

    def _take_report(self, report: LoadReport, now: float) -> None:
        who, loads = from_report(report)
        self._note_report(who, now)
        self._watch.rest(who.node, report.resting, now)
        lag = Measured(who.id, who.node, LAG, report.lag_s, NODES, SLOW, self._config.latency_floor_s)
        self._watch.take([lag, *measured(loads, who.node, who.id.epoch, self._config)], now)

    def hear_echo(self, echo: ProbeEcho, now: float) -> None:
        """Process the reply to a probe. A single lost reply is ignored, and only lasting silence counts."""
        node, sent = self._probes.pop(echo.number, ("", 0.0))
        if node != echo.node:
            return
        who = Witness(PeerId(echo.by, echo.epoch), echo.node)
        self._note_report(who, now)
        self._watch.take([Measured(who.id, node, REPLY, now - sent, NODES, SLOW, self._config.latency_floor_s)], now)

    def convicted(self, kind: str, agent: PeerId) -> None:
        """See `Watch.convicted`."""
        self._watch.convicted(kind, agent)

    async def reproduce(self, kind: str, accused: PeerId, evidence: str) -> Finding:
        """Check another node's suspicion against this node's own measurements."""
        return self._watch.finding(kind, accused, evidence, self._ctx.now())

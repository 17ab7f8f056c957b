"""Derive rates, silent nodes and growing backlogs from rounds of ``$SRV.STATS``. This module does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from ..._inspection._discovery import Service
from ..._lowlevel.telemetry import Backlog, HistoryEntry, NodeProblem
from ._samples import HOUR_S, AgentSamples

MAX_ABSENT = 1000
"""The number of agents that no longer answer, and whose charts are still stored."""
GAP_S = 30.0
"""After a longer pause between two rounds, current rates and trends start again."""
OBSERVED_S = 5.0
"""The time at which a node fell silent is known if the node answered a round at most this long before."""
MISSES = 2
"""A node has vanished when it has missed this many consecutive rounds."""
TREND_S = 10.0
"""How long a backlog must grow, or work must be retried, to be a problem."""
MIN_BACKLOG = 10
REPORT_S = 5.0
"""How long a node's report is kept. No round waits for a node without agents, so its reply may be missed."""


@dataclass(slots=True)
class QueueTrend:
    """The recent course of a durable name's backlog, or of an agent's mailboxes.

    Attributes:
        agent: An agent that reads the queue.
        since_s: When the queue was last empty or shrinking.
        rises: How often it has reached a new `peak` since then.
        retrying_since_s: Since when events have been retried in every round, or None.
        work: The messages that each behavior of the agent has finished since `since_s`, and the seconds that they took.
    """

    agent: str
    since_s: float
    peak: int
    rises: int = 0
    waiting: int = 0
    retrying: int = 0
    retrying_since_s: float | None = None
    work: dict[str, tuple[int, float]] = field(default_factory=dict[str, tuple[int, float]])

    def add_work(self, before: Service, after: Service) -> None:
        for name, new in after.counters.items():
            if (old := before.counters.get(name)) is not None:
                count, busy_s = self.work.get(name, (0, 0.0))
                count += max(0, new.handled + new.failed - old.handled - old.failed)
                self.work[name] = count, busy_s + max(0.0, new.busy_s - old.busy_s)

    def observe(self, backlog: Backlog, now_s: float) -> None:
        self.waiting, self.retrying = backlog.waiting, backlog.retrying
        if self.waiting <= 0.9 * self.peak:
            self.since_s, self.peak, self.rises = now_s, self.waiting, 0
        elif self.waiting > self.peak:
            self.since_s = self.since_s if self.rises else now_s
            self.peak, self.rises = self.waiting, self.rises + 1
        self.retrying_since_s = (self.retrying_since_s or now_s) if self.retrying else None

    def grows(self, now_s: float) -> bool:
        return self.rises >= 2 and self.waiting >= MIN_BACKLOG and now_s - self.since_s >= TREND_S


@dataclass(slots=True)
class Silence:
    """The consecutive rounds that a node has missed.

    Attributes:
        agents, answered_s: The agents and the time of the node's last answer, if it answered the round before.
    """

    since_s: float
    agents: list[str]
    answered_s: float = 0.0
    misses: int = 0

    @property
    def observed(self) -> bool:
        """Whether the node fell silent at about `since_s`. Otherwise nobody was watching at the time."""
        return self.since_s - self.answered_s <= OBSERVED_S


class Fleet:
    """The agents that answered the last round, and what has changed between rounds.

    Attributes:
        at_s: The time of the last round, or None.
        rates: Messages a second, by service ID.
        cpu: The CPU cores that a node's process uses, by node and epoch.
        samples: The last hour, by agent name.
        silent: By node and epoch.
        queues: By ``("durable", name)`` or ``("mailbox", agent)``.
        reports: The problems that nodes have reported, with the time of the round, by node and key.
    """

    def __init__(self) -> None:
        self.at_s: float | None = None
        self.services: dict[str, Service] = {}
        self.rates: dict[str, float] = {}
        self.cpu: dict[tuple[str, int], float] = {}
        self.samples: dict[str, AgentSamples] = {}
        self.silent: dict[tuple[str, int], Silence] = {}
        self.queues: dict[tuple[str, str], QueueTrend] = {}
        self.reports: dict[tuple[str, ...], tuple[NodeProblem, float]] = {}

    def observe_reports(self, reports: Iterable[NodeProblem], now_s: float) -> None:
        """Add the reports of a round. A node that keeps blocking its loop is often silent, so its report stays."""
        silent = {node for (node, _), silence in self.silent.items() if now_s - silence.since_s < GAP_S}
        self.reports = {
            key: (each, at_s)
            for key, (each, at_s) in self.reports.items()
            if now_s - at_s < REPORT_S or (each.kind == "blocked" and each.node in silent)
        } | {(each.node, *each.key): (each, now_s) for each in reports}

    def observe(self, services: Sequence[Service], expected: Iterable[tuple[str, int]], now_s: float) -> None:
        """Add a round. `expected` has the name and epoch of each node that should have answered."""
        if self.at_s is None or now_s <= self.at_s:
            self.samples = {}
        else:  # The counters also give the mean over a time in which nobody watched.
            self._sample(services, self.at_s, now_s)
        if self.at_s is None or not 0 < now_s - self.at_s <= GAP_S:
            self.rates, self.cpu, self.queues = {}, {}, {}
        previous, previous_s = self.services, self.at_s or 0.0
        self.at_s = now_s
        self.services = {service.id: service for service in services}
        self._follow_queues(previous, now_s)

        def new_silence(node: tuple[str, int]) -> Silence:
            agents = [each.name for each in previous.values() if (each.node, each.epoch) == node]
            return Silence(now_s, agents, previous_s if agents else 0.0)

        self.silent = {node: self.silent.get(node) or new_silence(node) for node in set(expected) - self.nodes()}
        for silence in self.silent.values():
            silence.misses += 1

    def nodes(self) -> set[tuple[str, int]]:
        """Return the name and epoch of each node that answered."""
        return {(service.node, service.epoch) for service in self.services.values()}

    def rate(self, services: Iterable[Service]) -> float | None:
        """Return the messages a second of these agents, or None until two rounds have measured one of them."""
        rates = [self.rates.get(service.id) for service in services]
        known = [rate for rate in rates if rate is not None]
        return sum(known) if known or not rates else None

    def vanished(self, node: str, epoch: int) -> Silence | None:
        silence = self.silent.get((node, epoch))
        return silence if silence is not None and silence.misses >= MISSES else None

    def named(self, agent: str) -> list[Service]:
        return [service for service in self.services.values() if service.name == agent]

    def _sample(self, services: Sequence[Service], since_s: float, now_s: float) -> None:
        messages, busy_s = Counter[str](), dict[str, float]()
        self.rates, self.cpu, elapsed_s = {}, {}, now_s - since_s
        for service in services:
            if (before := self.services.get(service.id)) is not None:
                count = max(0, service.handled + service.failed - before.handled - before.failed)
                self.rates[service.id] = count / elapsed_s
                used_s = max(0.0, service.process.cpu_s - before.process.cpu_s)
                self.cpu[service.node, service.epoch] = used_s / elapsed_s
                messages[service.name] += count
                busy_s[service.name] = busy_s.get(service.name, 0.0) + max(0.0, _busy_s(service) - _busy_s(before))
        for name, count in messages.items():
            self.samples[name] = self.samples.pop(name, None) or AgentSamples()
            self.samples[name].add(since_s, now_s, count, busy_s[name])
        absent = list(islice(self.samples, len(self.samples) - len(messages)))  # These come first, oldest first.
        for place, name in enumerate(absent):
            if len(absent) - place > MAX_ABSENT or self.samples[name].last_s < now_s - HOUR_S:
                del self.samples[name]

    def _follow_queues(self, previous: dict[str, Service], now_s: float) -> None:
        found: dict[tuple[str, str], tuple[str, Backlog]] = {}
        queued = Counter[str]()
        for service in self.services.values():
            queued[service.name] += service.queued
            for name, backlog in service.durables.items():  # Each member of a durable name reports the same backlog.
                _, known = found.get(("durable", name), ("", backlog))
                most = Backlog(max(known.waiting, backlog.waiting), max(known.retrying, backlog.retrying))
                found["durable", name] = service.name, most
            if entity := service.entity:  # Each copy reports the backlog of its own partitions.
                _, known = found.get(("durable", service.name), ("", Backlog(0, 0)))
                total = Backlog(known.waiting + entity.backlog, known.retrying + entity.retrying)
                found["durable", service.name] = service.name, total
        found |= {("mailbox", agent): (agent, Backlog(count, 0)) for agent, count in queued.items() if count}
        self.queues = {
            key: self.queues.get(key) or QueueTrend(agent, now_s, backlog.waiting)
            for key, (agent, backlog) in found.items()
        }
        for key, (_, backlog) in found.items():
            trend = self.queues[key]
            trend.observe(backlog, now_s)
            if trend.since_s == now_s or not trend.rises:
                trend.work = {}
                continue
            for service in self.named(trend.agent):
                trend.add_work(previous.get(service.id, service), service)


def _busy_s(service: Service) -> float:
    return sum(counters.busy_s for counters in service.counters.values())


def counted_failures(before: Service, after: Service, now_s: float) -> Iterator[HistoryEntry]:
    """Yield the failures between two replies of an agent. They stand in for a history that cannot be read."""
    entry = partial(HistoryEntry, node=after.node, agent=after.name, at_s=now_s)
    for name, counters in after.counters.items():
        if name in before.counters and (count := counters.failed - before.counters[name].failed) > 0:
            yield entry(kind="failure", behavior=name, count=count, text=counters.last_error[:1000])
    if after.restarts > before.restarts:
        yield entry(kind="restart", count=after.restarts - before.restarts)
    for kind, old, new in (("tool_failure", before.tools, after.tools), ("model_failure", before.models, after.models)):
        for name, calls in new.items():
            if (count := calls.failures - (old[name].failures if name in old else 0)) > 0:
                yield entry(kind=kind, name=name, count=count, error_type=calls.last_error)

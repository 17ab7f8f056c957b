"""Converts the counters of a node to Prometheus metrics when it is scraped.

Each series of an agent has the labels ``agent`` and ``agent_class``. A node with many agents sums them by class, with
``agent="*"``. Those sums include the agents that were removed, because Prometheus takes a falling counter for a restart
of the process, and would report a burst.

The labels contain no node name, because the default name is a random id. Prometheus adds ``instance`` instead.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Sized
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from .._lowlevel import default_name
from .._lowlevel.telemetry import ProblemReporter, TimeHistogram
from .._support._subjects import node_of
from .._version import __version__

if TYPE_CHECKING:
    from .._lowlevel.telemetry import AgentRunner
    from ..runtime._node import Node


MAX_AGENTS = 200
"""A node with more agents sums them by class."""
OUTCOMES = ("handled", "failed", "refused", "expired", "dropped", "malformed")


class _Family(NamedTuple):
    """A metric of agents. `labels` follow ``agent`` and ``agent_class``."""

    name: str
    help: str
    labels: tuple[str, ...] = ()
    counter: bool = True


AGENTS = _Family("agents", "Agents by their state.", ("state",), counter=False)
QUEUED = _Family("queued_messages", "Messages in mailboxes.", counter=False)
WAITING = _Family("durable_waiting_events", "Durable events that wait in the stream.", ("durable",), counter=False)
RETRYING = _Family("durable_retrying_events", "Durable events that are being retried.", ("durable",), counter=False)
RESTARTS = _Family("restarts", "Restarts of agents by supervision.")
REPETITIONS = _Family("skipped_repetitions", "Repeated events and requests that were skipped.")
MESSAGES = _Family("messages", "Messages and ticks by their outcome.", ("behavior", "outcome"))
TOKENS = _Family("model_tokens", "Tokens of model calls.", ("model", "direction"))
TIMES = _Family("handler_duration_seconds", "The time of a handler for one message.", ("behavior",))
OF_BEHAVIORS = {
    "received": _Family("received_messages", "Messages that reached a behavior.", ("behavior",)),
    "limited": _Family("limited_messages", "Dropped messages that exceeded a rate limit.", ("behavior",)),
    "dead_lettered": _Family("dead_letters", "Durable events that became dead letters.", ("behavior",)),
    "lost": _Family("lost_events", "Durable events that the stream dropped before they were handled.", ("behavior",)),
    "busy_s": _Family("busy_seconds", "Time spent in handlers and ticks.", ("behavior",)),
}
OF_TOOLS = {
    "calls": _Family("tool_calls", "Calls of tools.", ("tool",)),
    "failures": _Family("tool_failures", "Calls of tools that failed or timed out.", ("tool",)),
    "busy_s": _Family("tool_seconds", "Time spent in tools.", ("tool",)),
}
OF_MODELS = {
    "calls": _Family("model_calls", "Calls of models.", ("model",)),
    "failures": _Family("model_failures", "Calls of models that failed.", ("model",)),
    "cents": _Family("model_cents", "The cost of model calls, for models with a price.", ("model",)),
    "busy_s": _Family("model_seconds", "Time spent in model calls.", ("model",)),
}
OF_LIMITS = {
    "waiting": _Family(
        "limit_waiting_calls", "Calls and parked turns that wait for a limit.", ("limit",), counter=False
    ),
    "running": _Family("limit_running_calls", "Calls that hold a slot of a limit.", ("limit",), counter=False),
    "started": _Family("limit_started_calls", "Calls that a limit has allowed to start.", ("limit",)),
    "paused": _Family(
        "limit_paused_copies", "Copies in which a Retry-After has paused a limit.", ("limit",), counter=False
    ),
}
OF_ENTITIES = {
    "partitions": _Family("entity_partitions", "Partitions that the copy holds.", counter=False),
    "backlog": _Family("entity_waiting_events", "An upper bound on the copy's unfinished events.", counter=False),
    "retrying": _Family("entity_retrying_keys", "Keys whose event or reminder is being retried.", counter=False),
    "overdue_reminders": _Family("entity_overdue_reminders", "Keys with a reminder over 5 s late.", counter=False),
    "missing_types": _Family("entity_missing_types", "Recorded types that the copy does not handle.", counter=False),
    "bucket_full": _Family("entity_bucket_full", "Whether the entity's bucket is full.", counter=False),
    "commits": _Family("entity_commits", "Commits of the copy."),
}
OF_NODE = {
    "frames_sent": ("sent_frames", "Frames that the node sent."),
    "frames_received": ("received_frames", "Frames that the node received."),
    "messages_sent": ("sent_messages", "Messages that the node sent."),
    "malformed": ("malformed_frames", "Frames that could not be decoded or verified."),
    "lost": ("lost_messages", "Live messages that could not be sent, and durable events that an outbox dropped."),
    "unconfirmed": ("unconfirmed_messages", "Live messages that may have been lost with a connection."),
    "storage_outages": ("storage_outages", "Times that the node was connected to a cluster, but could not store data."),
    "unhandled": ("unhandled_messages", "Messages for which there was no agent or behavior."),
    "skipped_repetitions": ("skipped_repetitions", "Repeated messages that the node or its agents skipped."),
    "coalesced": ("coalesced_messages", "Messages that reached a queue group in a shared frame."),
}

Samples = defaultdict[tuple[_Family, str, str], float]
"""The values of an agent or a class, by family and the values of its two further labels."""


def _by_name[T](mappings: Iterable[Mapping[str, T]]) -> dict[str, list[T]]:
    """Group the values of several mappings by their keys."""
    groups = defaultdict[str, list[T]](list)
    for mapping in mappings:
        for name, value in mapping.items():
            groups[name].append(value)
    return groups


def _total(group: Iterable[object], field: str) -> float:
    return sum(map(attrgetter(field), group))


class _AgentSums:
    """The values of one agent, or the sums of a class.

    Agents are added together, and each field is summed in one pass. The work in Python then grows with the number of
    series, and hardly with the number of agents.
    """

    def __init__(self) -> None:
        self.samples: Samples = defaultdict(float)
        self.times = defaultdict[str, TimeHistogram](TimeHistogram)

    def add_counters(self, cells: Sequence[AgentRunner], *, retired: bool = False) -> None:
        samples, agents = self.samples, [cell.statistics() for cell in cells]
        samples[RESTARTS, "", ""] += _total(agents, "restarts")
        samples[REPETITIONS, "", ""] += _total(agents, "skipped_repetitions")
        behaviors = _by_name(agent.behaviors for agent in agents)
        tools, models = _by_name(agent.tools for agent in agents), _by_name(agent.models for agent in agents)
        for name, group in behaviors.items():
            for outcome in OUTCOMES:
                samples[MESSAGES, name, outcome] += _total(group, outcome)
        for families, groups in ((OF_BEHAVIORS, behaviors), (OF_TOOLS, tools), (OF_MODELS, models)):
            for name, group in groups.items():
                for field, family in families.items():
                    samples[family, name, ""] += _total(group, field)
        for name, group in models.items():
            samples[TOKENS, name, "input"] += _total(group, "input_tokens")
            samples[TOKENS, name, "output"] += _total(group, "output_tokens")
        for name, group in _by_name(agent.limits for agent in agents).items():
            for field, family in OF_LIMITS.items():
                if family.counter or not retired:
                    samples[family, name, ""] += _total(group, field)
        for entity in filter(None, map(attrgetter("entity"), agents)):
            for field, family in OF_ENTITIES.items():
                if family.counter or not retired:
                    value = getattr(entity, field)
                    samples[family, "", ""] += len(value) if isinstance(value, Sized) else value
        for name, histograms in _by_name(cell.handler_times for cell in cells).items():
            self.times[name].merge(*histograms)

    def add_gauges(self, cells: Sequence[AgentRunner], *, by_name: bool) -> None:
        samples, workers = self.samples, [worker for cell in cells for worker in cell.workers.values()]
        for state, count in Counter(cell.state for cell in cells).items():
            samples[AGENTS, state, ""] += count
        samples[QUEUED, "", ""] += _total(workers, "queued")
        # Agents with the same durable name report the same backlog.
        consumers = {(each.durable, each.spec.type): each for cell in cells for each in cell.durable_workers}
        for worker in consumers.values():
            name = worker.durable if by_name else worker.on_spec.durable or ""
            samples[WAITING, name, ""] += worker.backlog.waiting
            samples[RETRYING, name, ""] += worker.backlog.retrying

    def copy(self) -> _AgentSums:
        other = _AgentSums()
        other.samples.update(self.samples)
        for behavior, times in self.times.items():
            other.times[behavior].merge(times)
        return other


class NodeCollector:
    """A collector of `prometheus_client` for one node. It must be called in the node's event loop."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._retired: defaultdict[str, _AgentSums] = defaultdict(_AgentSums)
        self._retired_unhandled = 0

    def retire(self, cell: AgentRunner) -> None:
        """Keep the counters of an agent that is being removed."""
        self._retired[type(cell.agent).__name__].add_counters([cell], retired=True)
        self._retired_unhandled += cell.unhandled

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics."""
        yield from self._of_node()
        families: dict[_Family, CounterMetricFamily | GaugeMetricFamily] = {}
        histogram = HistogramMetricFamily(f"agentbus_{TIMES.name}", TIMES.help, labels=_label_names(TIMES))
        for who, sums in self._sums().items():
            for (family, *labels), value in sums.samples.items():
                if family not in families:
                    kind = CounterMetricFamily if family.counter else GaugeMetricFamily
                    families[family] = kind(f"agentbus_{family.name}", family.help, labels=_label_names(family))
                families[family].add_metric([*who, *map(_encodable, labels)], value)
            for behavior, times in sums.times.items():
                buckets = [("+Inf" if bound_s == inf else str(bound_s), count) for bound_s, count in times.cumulative()]
                histogram.add_metric([*who, behavior], buckets, times.sum_s)
        yield from families.values()
        yield histogram

    def _sums(self) -> dict[tuple[str, str], _AgentSums]:
        node, sums = self._node, defaultdict[tuple[str, str], _AgentSums](_AgentSums)
        by_class = len(node.cells) > MAX_AGENTS
        if by_class:
            sums.update({("*", kind): retired.copy() for kind, retired in self._retired.items()})
        groups = defaultdict[tuple[str, str], list["AgentRunner"]](list)
        for name, cell in node.cells.items():
            kind = type(cell.agent)
            label = "*" if by_class else default_name(kind) if name == node_of(node.name) else name
            groups[label, kind.__name__].append(cell)
        for who, cells in groups.items():
            sums[who].add_counters(cells)
            sums[who].add_gauges(cells, by_name=all(cell.name == who[0] for cell in cells))
        return sums

    def _of_node(self) -> Iterator[Metric]:
        node = self._node
        info = GaugeMetricFamily("agentbus_node_info", "The node's realm and version.", labels=["realm", "version"])
        info.add_metric([node.subjects.realm, __version__], 1)
        yield info
        yield GaugeMetricFamily("agentbus_node_connected", "Whether the broker is reachable.", node.transport.connected)
        yield GaugeMetricFamily("agentbus_node_ready", "Whether /readyz succeeds.", not node.not_ready)
        yield CounterMetricFamily("agentbus_node_connections", "Connections to the broker.", node.connections)
        if not hasattr(node, "bus"):  # the node is still connecting
            return
        statistics = node.statistics(agents=False)
        yield GaugeMetricFamily("agentbus_node_open_calls", "Requests that wait for a reply.", statistics.open_calls)
        for field, (name, text) in OF_NODE.items():
            value = getattr(statistics, field) + (self._retired_unhandled if field == "unhandled" else 0)
            yield CounterMetricFamily(f"agentbus_node_{name}", text, value)
        yield from _calls_and_problems(node.bus.shared(ProblemReporter))


def _calls_and_problems(reporter: ProblemReporter) -> Iterator[Metric]:
    text = "Requests and jobs that the node sent, by outcome."
    calls = CounterMetricFamily("agentbus_node_calls", text, labels=["target", "type", "outcome"])
    for labels, count in reporter.call_counts():
        calls.add_metric(labels, count)
    yield calls
    text = "Failing calls, stuck handlers and event loop stalls that the node has detected."
    problems = GaugeMetricFamily("agentbus_node_problem", text, labels=["kind", "agent", "subject", "outcome"])
    for problem in reporter.current():
        problems.add_metric(problem.key, 1)
    yield problems


def _label_names(family: _Family) -> list[str]:
    return ["agent", "agent_class", *family.labels]


def _encodable(label: str) -> str:
    return label.encode("utf-8", "replace").decode()

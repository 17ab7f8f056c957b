"""Service discovery messages in the NATS service protocol (ADR-32), which lets any NATS client find agents.

Every agent is a NATS micro service. It answers ``$SRV.PING``, ``$SRV.INFO`` and ``$SRV.STATS``, optionally followed by
its name and id, in the standard JSON format. Each `@rpc` is an endpoint with its real subject, and the endpoint's
metadata names the types. ``$SRV`` spans all realms, so the service's metadata names the realm. It also contains the
agentbus version as ``framework_version``.

The dashboard queries all agents every two seconds. With 1,000 agents, one reply per agent would use a sixth of a CPU
core. The dashboard therefore sends `GROUPED` as the body of its query, which makes a node describe many agents in each
reply (`grouped_responses`).

In a ``STATS`` reply, ``data.process`` has the node's ``host``, ``cpu_s`` and ``memory_bytes``, and ``data.site`` names
the site or the hub. ``data.outages`` reports the node's failing writes under ``storage``, with ``for_s`` and ``error``.
The body of ``$SRV.STATS.AGENT`` can ask for more:

* With the id of a running turn, ``data`` also has that turn's ``steps``, as in a `HistoryEntry`.
* With `HANDLERS`, ``data.handlers`` lists the running handlers. With identities, the list has stacks only if the rest
  of the body is `HANDLERS` again, signed like a frame by an operator.

This module does no I/O.

Reference: nats-architecture-and-design, ADR-32 (Service API).
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from .._support._subjects import Subjects
from .._version import __version__
from ..agents._behavior_specs import Behaviors, OnSpec
from ..messaging._encoding._serialization import full_name
from ..observability._counters import AgentStatistics, Counters

VERBS = ("PING", "INFO", "STATS")
PREFIX = "$SRV"
TYPE = "io.nats.micro.v1.{verb}_response"
GROUPED = b"grouped"
PROBLEMS = b"problems"
"""With this body or `GROUPED`, a node that has problems lists them in a further reply, even if it has no agents."""
HANDLERS = b"handlers:"
"""The start of the body of a query for an agent's running handlers."""
SERVER_PROBLEMS = ("disk", "disk_space", "store")
"""The kinds of problems that ``agentbus server`` reports. Their node is the server's name."""
MAX_PROBLEMS = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeProblem:
    """A problem that a node has found itself.

    Attributes:
        kind: ``calls``, ``stuck``, ``blocked``, ``clock``, ``forked``, ``incident``, ``audit``, ``witness``, ``board``,
            or one of `SERVER_PROBLEMS`.
        agent, subject: The target and the type of the calls, or else the agent and the behavior. They may be empty.
        count: The number of failed calls, of handlers that are still stuck, of blocks, or of seconds by which the
            clock is wrong.
        outcome, calls, caller, responder: See `FailingCalls` and `TargetOutcomes`.
        scope, detail: The scope and the nodes of an incident. Its metric is the subject, and its kind is the outcome.
            For a log, a witness or a board, `detail` describes the state. The name of a witness is the subject.
        reading, escalations: The value and the usual range of an incident as a sentence, and how often it has worsened.
        failed_nodes: The nodes whose failure explains the whole incident, separated by a comma and a space.
        node, realm: The reader of a reply sets these.
    """

    kind: str = ""
    agent: str = ""
    subject: str = ""
    count: int = 0
    for_s: float = 0.0
    outcome: str = ""
    calls: int = 0
    caller: str = ""
    responder: str = ""
    scope: str = ""
    detail: str = ""
    reading: str = ""
    escalations: int = 0
    failed_nodes: str = ""
    node: str = ""
    realm: str = ""

    @property
    def key(self) -> tuple[str, str, str, str]:
        """Identifies the problem on its node."""
        return self.kind, self.agent, self.subject, self.outcome


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedHandler:
    """A running handler in a reply. It counts as stuck after `limit_s` seconds, or never if that is 0."""

    behavior: str = ""
    kind: str = ""
    age_s: float = 0.0
    limit_s: float = 0.0
    stuck: bool = False
    stack: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentInfo:
    """The description of an agent that service discovery reports.

    Attributes:
        id: the node, name and epoch as one token, which is unique for each run of each agent.
        started: the start time, in RFC 3339 format.
        source: a digest of the agent's code, or an empty string if the code is not known.
        policies: the current bidding policy of each behavior, such as ``hybrid 0.3``.
    """

    name: str
    id: str
    node: str
    realm: str
    epoch: int
    version: str
    description: str
    started: str
    behaviors: Behaviors
    source: str = ""
    policies: Mapping[str, str] = field(default_factory=dict[str, str])


def subjects() -> tuple[str, ...]:
    """Returns the six discovery subjects to which a node subscribes."""
    return tuple(subject for verb in VERBS for subject in (f"{PREFIX}.{verb}", f"{PREFIX}.{verb}.>"))


def asked(subject: str) -> tuple[str, str, str] | None:
    """Parses a discovery subject into verb, name and id. An empty string matches any agent. Returns None for other
    subjects.
    """
    tokens = subject.split(".")
    if not 2 <= len(tokens) <= 4 or tokens[0] != PREFIX or tokens[1] not in VERBS:
        return None
    name, identity = (*tokens[2:], "", "")[:2]
    return tokens[1], name, identity


def describe(spec: OnSpec) -> str:
    """Describes in one line which events an `@on` receives."""
    parts = [full_name(spec.type)]
    if spec.topic != ">":
        parts.append(f"topic {spec.topic or 'none'}")
    if spec.queue:
        parts.append(f"queue {spec.queue}")
    if spec.durable:
        parts.append(f"durable {spec.durable}")
    return ", ".join(parts)


def response(
    verb: str, info: AgentInfo, statistics: AgentStatistics, count: int = 0, more: Mapping[str, object] | None = None
) -> bytes:
    """Builds the reply to one of the `VERBS`.

    `count` is the number of agents on this node that answer the same query, so that the client can detect missing
    replies. It is 0 for a query that names this agent. `more` is added to the ``data`` of a ``STATS`` reply.
    """
    body: dict[str, Any] = {
        "name": info.name,
        "id": info.id,
        "version": info.version,
        "metadata": node_metadata(info.realm, info.node, info.epoch, count)
        | {"state": statistics.state}
        | ({"source": info.source} if info.source else {}),
        "type": TYPE.format(verb=verb.lower()),
    }
    if verb == "INFO":
        body["description"] = info.description
        body["endpoints"] = list(_endpoints(info))
        body["metadata"]["behaviors"] = json.dumps(dict(_behaviors(info.behaviors, info.name)))
        if info.policies:
            body["metadata"]["policies"] = json.dumps(dict(info.policies))
    elif verb == "STATS":
        body["started"] = info.started
        body["endpoints"] = [
            {"name": spec.name, **_place(info, full_name(spec.type)), **_counts(statistics.behaviors[spec.name])}
            for spec in info.behaviors.rpc
        ]
        body["data"] = {**agent_data(statistics), **(more or {})}
    return json.dumps(body).encode()


def grouped_responses(
    metadata: Mapping[str, str],
    started: str,
    more: Mapping[str, object],
    agents: Sequence[Mapping[str, object]],
    max_bytes: int,
) -> Iterator[bytes]:
    """Builds the ``STATS`` replies for several agents. Each entry in `agents` has only the agent-specific fields.

    A reply is larger than `max_bytes` only if it describes a single agent.
    """
    body = {"metadata": metadata, "started": started, "data": more, "agents": agents}
    encoded = json.dumps(body, check_circular=False, separators=(",", ":")).encode()
    if len(encoded) <= max_bytes or len(agents) == 1:
        yield encoded
        return
    size = max(1, len(agents) * max_bytes // len(encoded))
    for start in range(0, len(agents), size):
        yield from grouped_responses(metadata, started, more, agents[start : start + size], max_bytes)


def problems_response(metadata: Mapping[str, str], problems: Sequence[NodeProblem]) -> bytes:
    """Builds the reply with a node's problems. Failing calls and incidents come last, because they may be effects."""
    first = sorted(
        problems, key=lambda each: (each.kind == "incident", each.failed_nodes, each.kind == "calls", -each.count)
    )
    listed = [{name: value for name, value in asdict(each).items() if value} for each in first[:MAX_PROBLEMS]]
    return json.dumps({"metadata": metadata, "problems": listed}).encode()


def node_metadata(realm: str, node: str, epoch: int, count: int) -> dict[str, str]:
    """Returns the metadata that all agents of a node share. For `count`, see `response`."""
    return {
        "realm": realm,
        "node": node,
        "epoch": str(epoch),
        "framework": "agentbus",
        "framework_version": __version__,
    } | ({"agents": str(count)} if count else {})


def agent_data(statistics: AgentStatistics) -> dict[str, object]:
    """Returns an agent's part of the ``data`` of a ``STATS`` reply."""
    data: dict[str, object] = {
        "restarts": statistics.restarts,
        "queued": statistics.queued,
        "behaviors": {name: _counts(counters) for name, counters in statistics.behaviors.items()},
    }
    for key in ("tools", "models", "durables", "limits"):
        if counted := getattr(statistics, key):
            data[key] = {name: asdict(counters) for name, counters in counted.items()}
    if statistics.entity is not None:
        data["entity"] = asdict(statistics.entity)
    if statistics.turns:
        data["turns"] = [asdict(turn) for turn in statistics.turns]
    return data


def _behaviors(behaviors: Behaviors, agent: str) -> Iterator[tuple[str, str]]:
    """`{node}` stays in a topic, because `agentbus load` applies the description to all copies."""
    for spec in behaviors.on:
        yield spec.name, f"on {describe(spec)}".replace("{agent}", agent)
    for rpc in behaviors.rpc:
        yield rpc.name, f"rpc {full_name(rpc.type)} -> {full_name(rpc.reply)}"
    for tick in behaviors.every:
        yield tick.name, f"every {tick.period_s:g} s"


def _place(info: AgentInfo, type_name: str) -> dict[str, str]:
    return {"subject": Subjects(info.realm).agent(info.name, type_name), "queue_group": info.name}


def _endpoints(info: AgentInfo) -> Iterator[dict[str, Any]]:
    for spec in info.behaviors.rpc:
        request, reply = full_name(spec.type), full_name(spec.reply)
        any_subject = Subjects(info.realm).any(request)
        yield {
            "name": spec.name,
            **_place(info, request),
            "metadata": {"request": request, "reply": reply, "any_subject": any_subject}
            | ({"approval": spec.approval} if spec.approval else {}),
        }


def _counts(counters: Counters) -> dict[str, Any]:
    done = counters.handled + counters.errors
    busy_ns = int(counters.busy_s * 1e9)
    return {
        "num_requests": done,
        "num_errors": counters.errors,
        "last_error": counters.last_error,
        "processing_time": busy_ns,
        "average_processing_time": busy_ns // done if done else 0,
        "data": {
            "received": counters.received,
            "handled": counters.handled,
            "refused": counters.refused,
            "expired": counters.expired,
            "dropped": counters.dropped,
            "malformed": counters.malformed,
            "dead_lettered": counters.dead_lettered,
            "lost": counters.lost,
        },
    }

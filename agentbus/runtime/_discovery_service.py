"""Answers queries about a node's agents.

On ``$SRV`` it describes the agents. On ``{realm}.why`` it reports their bidding decisions and the causes of their
messages. It is also the node's default view of its peers.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial

from .._concurrency._tasks import cancel, spawn
from .._support._subjects import Subjects
from ..agents._agent import policy_of
from ..agents._behavior_specs import PolicySpec
from ..agents._instance_behaviors import definition_of
from ..bidding._decision_history import JOB_OVERVIEW, DecisionHistory, DecisionRecord, written
from ..bidding._job_records import JobRecords
from ..errors import AgentBusError
from ..messaging._encoding._serialization import EPOCH_CHANCE_BITS, full_name
from ..messaging._pipeline._causality_log import CauseHistory
from ..messaging._sites._site_placement import site_of
from ..observability._process_usage import process_usage
from ..peers import Peer, PeerId
from ..transports._extensions import extensions_of
from ..transports._interface import Headers, Subscription, Transport
from ._causality_queries import CauseResponder
from ._discovery_protocol import (
    GROUPED,
    HANDLERS,
    PROBLEMS,
    AgentInfo,
    NodeProblem,
    agent_data,
    asked,
    grouped_responses,
    node_metadata,
    problems_response,
    response,
    subjects,
)
from ._handler_queries import list_handlers
from ._lifecycle._agent_runner import AgentRunner
from ._lifecycle._agent_statistics import StatisticsSources
from ._peer_tags import tags_of

AT_ONCE = 8
"""The number of discovery replies in one loop iteration. They take about 1 ms."""
GROUP = 64
"""The number of agents that one loop iteration describes in grouped replies. That takes about 2 ms."""
GROUP_BYTES = 32_768
"""The size above which a grouped reply is split. The client gives up if no reply arrives for about a second, so each
reply must cross a slow link in that time."""
MAX_QUESTIONS = 64
"""The number of queries that may be open. Further queries are not completed, as if they had been lost."""

Answer = Callable[[str, int], None]
"""Sends the reply of the named agent. The number is the count of all agents that reply."""


class DiscoveryResponder:
    """Answers discovery queries for all agents of a node without blocking the event loop.

    A node may host thousands of agents, so only a few reply in each loop iteration. Open queries are served
    round-robin.

    Args:
        transport: replies wait while it is congested, so that none is lost.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._open: deque[Iterator[Callable[[], None]]] = deque()
        self._task: asyncio.Task[None] | None = None

    def ask(self, names: Sequence[str], answer: Answer) -> None:
        """Calls `answer` for each name. The first few calls are made immediately."""

        def answer_each(group: Sequence[str]) -> None:
            for name in group:
                answer(name, len(names))

        self.ask_in_groups(names, AT_ONCE, answer_each)

    def ask_in_groups(self, names: Sequence[str], size: int, answer: Callable[[Sequence[str]], None]) -> None:
        """Calls `answer` with `size` names in each loop iteration. The first call is made immediately."""
        answer(names[:size])
        if len(names) <= size or len(self._open) >= MAX_QUESTIONS:
            return
        self._open.append(partial(answer, names[start : start + size]) for start in range(size, len(names), size))
        if self._task is None or self._task.done():
            self._task = spawn(self._go_on(), "answers to $SRV")

    def close(self) -> None:
        """Abandons all open queries."""
        self._open.clear()
        cancel(self._task)

    async def _go_on(self) -> None:
        with suppress(AgentBusError):  # the connection is lost; the client can detect the missing replies
            while self._open:
                await asyncio.sleep(0)
                await self._transport.writable()
                steps = self._open.popleft()
                if (step := next(steps, None)) is not None:
                    step()
                    self._open.append(steps)
        self._open.clear()


class DiscoveryService:
    """Subscribes to the discovery subjects of one node. As a `PeerView`, it lists only the node's own running agents.

    Args:
        node, realm, epoch: identify the node.
        cells: a live mapping of the node's agents, by name.

    Attributes:
        problems: returns the problems that the node has found.
    """

    def __init__(self, node: str, realm: str, epoch: int, cells: Mapping[str, AgentRunner]) -> None:
        self._node = node
        self._realm = realm
        self._epoch = epoch
        self._cells = cells
        self.problems: Callable[[], list[NodeProblem]] = list
        self._living: dict[str, Peer] = {}
        self._alive: tuple[Peer, ...] | None = None
        self._transport: Transport | None = None
        self._inboxes_only = False
        self._decisions: DecisionHistory | None = None
        self._explainer: CauseResponder | None = None
        self._subscriptions: list[Subscription] = []
        self._roll_call: DiscoveryResponder | None = None
        started = datetime.fromtimestamp((epoch >> EPOCH_CHANCE_BITS) / 1000, UTC)
        self._started = started.isoformat().replace("+00:00", "Z")

    def open(self, transport: Transport, decisions: DecisionHistory, *, inboxes_only: bool = False) -> None:
        """Starts answering queries.

        With `inboxes_only`, replies go only to inboxes of the realm, because an unsigned query can name any reply
        subject.
        """
        self._transport = transport
        self._roll_call = DiscoveryResponder(transport)
        self._inboxes_only = inboxes_only
        self._decisions = decisions
        why = transport.subscribe(Subjects(self._realm).why(), self._tell_why)
        self._subscriptions = [why, *(transport.subscribe(subject, self._answer) for subject in subjects())]

    def explain(self, causes: CauseHistory) -> None:
        """Also answers queries about the causes of the node's messages. Call it after `open`."""
        if self._transport is not None:
            self._explainer = CauseResponder(self._node, self._transport, causes)

    def close(self) -> None:
        """Stops answering queries. A second call does nothing."""
        if self._explainer is not None:
            self._explainer.close()
        if self._roll_call is not None:
            self._roll_call.close()
        for subscription in self._subscriptions:
            subscription.unsubscribe()
        self._subscriptions = []

    def changed(self, name: str) -> None:
        """Called when an agent starts or stops running."""
        cell = self._cells.get(name)
        if cell is not None and cell.running:
            self._living[name] = self._peer(cell)
        else:
            self._living.pop(name, None)
        self._alive = None

    def alive(self) -> Sequence[Peer]:
        """Returns this node's running agents, sorted by name. The tuple is reused until an agent changes."""
        if self._alive is None:
            self._alive = tuple(self._living[name] for name in sorted(self._living))
        return self._alive

    def get(self, name: str) -> Peer | None:
        """This node's running agent of that name."""
        return self._living.get(name)

    def must_be_announced(self, name: str) -> bool:
        """Returns whether the agent works only if the other nodes have it among their peers."""
        cell = self._cells.get(name)
        return cell is not None and (cell.agent.__agentbus_service__ or cell.agent.__agentbus_gossips__)

    def _peer(self, cell: AgentRunner) -> Peer:
        return Peer(
            id=PeerId(cell.name, self._epoch),
            node=self._node,
            answers=tuple(full_name(spec.type) for spec in definition_of(cell.agent).behaviors.rpc),
            tags=tags_of(cell.agent, cell.name),
        )

    def info(self, cell: AgentRunner) -> AgentInfo:
        """Returns the description of an agent."""
        return AgentInfo(
            name=cell.name,
            id=self._id(cell),
            node=self._node,
            realm=self._realm,
            epoch=self._epoch,
            version=cell.agent.version,
            description=cell.agent.description,
            started=self._started,
            behaviors=definition_of(cell.agent).behaviors,
            source=cell.source,
            policies={
                spec.name: policy_of(cell.agent, spec.name).word
                for spec in definition_of(cell.agent).behaviors.rpc
                if isinstance(spec, PolicySpec)
            },
        )

    def _id(self, cell: AgentRunner) -> str:
        return f"{self._node}-{cell.name}-{self._epoch:x}"

    def _answer(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        question = asked(subject)
        if question is None or not self._may_answer(reply) or self._transport is None:
            return
        verb, name, identity = question
        more: dict[str, object] = {"process": asdict(process_usage())} if verb == "STATS" else {}
        if site := site_of(self._transport):
            more["site"] = site
        # Only a query that asks for details gets them, because they would enlarge every reply.
        if body.startswith(HANDLERS) and (cell := self._cells.get(name)):
            more |= list_handlers(cell.port.bus, name, subject, body, reply)
        elif body and (cell := self._cells.get(name)) and (source := cell.port.bus.shared(StatisticsSources).get(name)):
            more |= source.details(body.decode(errors="replace"))
        if name:
            self._tell(verb, identity, reply, more, name, 0)
        elif self._roll_call is not None:
            if body in (GROUPED, PROBLEMS) and (problems := self.problems()):
                metadata = node_metadata(self._realm, self._node, self._epoch, 0)
                with suppress(AgentBusError):  # the connection is lost
                    self._transport.send(reply, problems_response(metadata, problems))
            names = [name for name, cell in self._cells.items() if not cell.ended]
            if verb == "STATS" and body == GROUPED:
                self._roll_call.ask_in_groups(names, GROUP, partial(self._send_group, reply, more, len(names)))
            else:
                self._roll_call.ask(names, partial(self._tell, verb, identity, reply, more))

    def _send_group(self, reply: str, more: Mapping[str, object], count: int, names: Sequence[str]) -> None:
        """Sends one reply for several agents, or several replies if one would be too large."""
        cells = [cell for name in names if (cell := self._cells.get(name)) is not None and not cell.ended]
        if not cells or self._transport is None:
            return
        metadata = node_metadata(self._realm, self._node, self._epoch, count)
        limit = min(GROUP_BYTES, self._transport.max_payload)
        for body in grouped_responses(metadata, self._started, more, [*map(self._entry, cells)], limit):
            with suppress(AgentBusError):  # the connection is lost, or one agent's entry is too large
                self._transport.send(reply, body)

    def _entry(self, cell: AgentRunner) -> dict[str, object]:
        """Returns an agent's entry in a grouped reply."""
        data = agent_data(cell.statistics()) | self._outages()
        metadata = {"state": cell.reported_state}
        return {
            "name": cell.name,
            "id": self._id(cell),
            "version": cell.agent.version,
            "metadata": metadata,
            "data": data,
        }

    def _tell(self, verb: str, identity: str, reply: str, more: Mapping[str, object], name: str, count: int) -> None:
        """Sends the reply of one agent. For `more` and `count`, see `response`."""
        cell = self._cells.get(name)
        if cell is None or cell.ended or self._transport is None:
            return
        info = self.info(cell)
        if identity in ("", info.id):
            if verb == "STATS":
                more = {**more, **self._outages()}
            with suppress(AgentBusError):  # the connection is lost, or the reply is too large
                self._transport.send(reply, response(verb, info, cell.statistics(), count, more))

    def _outages(self) -> dict[str, object]:
        """Returns the field for the node's failing writes. The history cannot carry them, because it is stored too."""
        outage = extensions_of(self._transport).write_outage
        return {} if outage is None else {"outages": {"storage": asdict(outage)}}

    def _may_answer(self, reply: str) -> bool:
        return bool(reply) and (not self._inboxes_only or Subjects(self._realm).is_inbox(reply))

    def _tell_why(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        """Answers a ``why`` query. Each decision is sent separately, because a job with many bidders may not fit into
        one message.
        """
        if not self._may_answer(reply) or self._transport is None or self._decisions is None:
            return
        if body[:1] == b"{":
            if self._explainer is not None:
                self._explainer.answer(body, reply)
            return
        if headers and JOB_OVERVIEW in headers:
            entries = (*self._bidders(), *self._decisions.overview())
        else:
            entries = self._decisions.of(body.decode("utf-8", "replace"))
        with suppress(AgentBusError):  # the connection is lost, and replies are best effort
            for entry in entries:
                self._transport.send(reply, written(self._node, entry))

    def _bidders(self) -> Iterator[DecisionRecord]:
        """Describes each running behavior that bids, in the format of a decision."""
        for name in self._living:
            cell = self._cells[name]
            bus = cell.port.bus
            for spec in definition_of(cell.agent).behaviors.rpc:
                if (bidder := bus.shared(JobRecords).bidders.get((name, spec.name))) is not None:
                    facts = {
                        "behavior": spec.name,
                        "type": full_name(spec.type),
                        "policy": policy_of(cell.agent, spec.name).word,
                        "backlog": bidder.backlog,
                    }
                    yield DecisionRecord((name, self._epoch, 0), bus.clock_us(), name, "bidder", facts)

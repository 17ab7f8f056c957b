"""What a node tells of its agents: on ``$SRV`` who they are, on ``{realm}.why`` what they decided about a job and what
caused their messages, and to its own contexts the peers it knows."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import islice

from .._subjects import Subjects
from ..agents._agent import policy_of
from ..agents._behavior_specs import PolicySpec
from ..bidding._decision_history import DecisionHistory, written
from ..errors import AgentBusError
from ..messaging._cause_history import CauseHistory
from ..messaging._serialization import EPOCH_CHANCE_BITS, full_name
from ..peers import Peer, PeerId
from ..transports._interface import Headers, Subscription, Transport
from ._agent_runner import AgentRunner
from ._cause_queries import CauseResponder
from ._discovery_protocol import AgentInfo, asked, response, subjects

AT_ONCE = 8
"""Answers in one turn: they take about 1 ms."""
MAX_QUESTIONS = 64
"""Questions that may be open; further ones are not answered, as if they had been lost."""

Answer = Callable[[str, int], None]
"""Answers for the agent of that name; the number is that of all agents that answer."""


class DiscoveryResponder:
    """One node's. Open questions take turns.

    Args:
        transport: answers wait while it is congested, so that none is lost.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._open: deque[tuple[Iterator[str], int, Answer]] = deque()
        self._task: asyncio.Task[None] | None = None

    def ask(self, names: Sequence[str], answer: Answer) -> None:
        """Has `answer` called for each name: for the first few at once."""
        for name in names[:AT_ONCE]:
            answer(name, len(names))
        if len(names) <= AT_ONCE or len(self._open) >= MAX_QUESTIONS:
            return
        self._open.append((iter(names[AT_ONCE:]), len(names), answer))
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._go_on(), name="answers to $SRV")

    def close(self) -> None:
        """Leaves all questions."""
        self._open.clear()
        if self._task is not None:
            self._task.cancel()

    async def _go_on(self) -> None:
        with suppress(AgentBusError):  # no link: who has asked sees that answers are missing
            while self._open:
                await asyncio.sleep(0)
                await self._transport.writable()
                names, count, answer = self._open.popleft()
                some = list(islice(names, AT_ONCE))
                for name in some:
                    answer(name, count)
                if len(some) == AT_ONCE:
                    self._open.append((names, count, answer))
        self._open.clear()


class DiscoveryService:
    """One node's. As a `PeerView` it knows what it knows without asking anybody: the node's own running agents.

    Args:
        node, realm, epoch: whose.
        cells: its agents, by name; read when asked.
    """

    def __init__(self, node: str, realm: str, epoch: int, cells: Mapping[str, AgentRunner]) -> None:
        self._node = node
        self._realm = realm
        self._epoch = epoch
        self._cells = cells
        self._living: dict[str, Peer] = {}
        self._alive: tuple[Peer, ...] | None = None
        self._transport: Transport | None = None
        self._inboxes_only = False
        self._decisions: DecisionHistory | None = None
        self._explainer: CauseResponder | None = None
        self._subscriptions: list[Subscription] = []
        self._roll_call: DiscoveryResponder | None = None
        self._started = datetime.fromtimestamp((epoch >> EPOCH_CHANCE_BITS) / 1000, UTC).isoformat()

    def open(self, transport: Transport, decisions: DecisionHistory, *, inboxes_only: bool = False) -> None:
        """Begins to answer; if so told, only into inboxes of the realm: whoever asks unsigned may name any subject."""
        self._transport = transport
        self._roll_call = DiscoveryResponder(transport)
        self._inboxes_only = inboxes_only
        self._decisions = decisions
        why = transport.subscribe(Subjects(self._realm).why(), self._tell_why)
        self._subscriptions = [why, *(transport.subscribe(subject, self._answer) for subject in subjects())]

    def explain(self, causes: CauseHistory) -> None:
        """Also tells what caused the node's messages. Call it after `open`."""
        if self._transport is not None:
            self._explainer = CauseResponder(self._node, self._transport, causes)

    def close(self) -> None:
        """Ends answering; a second call does nothing."""
        if self._explainer is not None:
            self._explainer.close()
        if self._roll_call is not None:
            self._roll_call.close()
        for subscription in self._subscriptions:
            subscription.unsubscribe()
        self._subscriptions = []

    def changed(self, name: str) -> None:
        """Called when an agent has begun to run, or runs no more."""
        cell = self._cells.get(name)
        if cell is not None and cell.running:
            self._living[name] = self._peer(cell)
        else:
            self._living.pop(name, None)
        self._alive = None

    def alive(self) -> Sequence[Peer]:
        """This node's running agents, by name; the same tuple until one of them changes."""
        if self._alive is None:
            self._alive = tuple(self._living[name] for name in sorted(self._living))
        return self._alive

    def get(self, name: str) -> Peer | None:
        """This node's running agent of that name."""
        return self._living.get(name)

    def _peer(self, cell: AgentRunner) -> Peer:
        return Peer(
            id=PeerId(cell.name, self._epoch),
            node=self._node,
            answers=tuple(full_name(spec.type) for spec in type(cell.agent).behaviors.rpc),
        )

    def info(self, cell: AgentRunner) -> AgentInfo:
        """What an agent tells of itself."""
        return AgentInfo(
            name=cell.name,
            id=f"{self._node}-{cell.name}-{self._epoch:x}",
            node=self._node,
            realm=self._realm,
            epoch=self._epoch,
            version=cell.agent.version,
            description=cell.agent.description,
            started=self._started.replace("+00:00", "Z"),
            behaviors=type(cell.agent).behaviors,
            source=cell.source,
            policies={
                spec.name: policy_of(cell.agent, spec.name).word
                for spec in type(cell.agent).behaviors.rpc
                if isinstance(spec, PolicySpec)
            },
        )

    def _answer(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        question = asked(subject)
        if question is None or not self._may_answer(reply) or self._transport is None:
            return
        verb, name, identity = question
        answer = partial(self._tell, verb, identity, reply)
        if name:
            answer(name, 0)
        elif self._roll_call is not None:
            self._roll_call.ask([name for name, cell in self._cells.items() if not cell.ended], answer)

    def _tell(self, verb: str, identity: str, reply: str, name: str, count: int) -> None:
        """Answers for one agent. `count`: how many agents answer the same question; 0 if it is for this one."""
        cell = self._cells.get(name)
        if cell is None or cell.ended or self._transport is None:
            return
        info = self.info(cell)
        if identity in ("", info.id):
            with suppress(AgentBusError):  # best effort: no link, or more behaviors than a message holds
                self._transport.send(reply, response(verb, info, cell.statistics(), count))

    def _may_answer(self, reply: str) -> bool:
        return bool(reply) and (not self._inboxes_only or Subjects(self._realm).is_inbox(reply))

    def _tell_why(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        """A message for each decision: what a node knows of a job with a thousand bidders may not fit into one."""
        if not self._may_answer(reply) or self._transport is None or self._decisions is None:
            return
        if body[:1] == b"{":
            if self._explainer is not None:
                self._explainer.answer(body, reply)
            return
        with suppress(AgentBusError):  # best effort: no link
            for entry in self._decisions.of(body.decode("utf-8", "replace")):
                self._transport.send(reply, written(self._node, entry))

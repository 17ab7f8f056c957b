"""The context of a running behavior: its agent, its message, and the methods to send messages.

A context belongs to one message, or to one tick or start. It may be kept for as long as the agent runs. Messages that
are sent through it count as caused by that message: they carry its cause, origin, budget, trace and deadline.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from inspect import isawaitable
from typing import Any, TypeVar

from .. import _late as late
from ..bidding._contracts import ActiveContract, Contract
from ..bidding._decision_history import DecisionRecord
from ..bidding._job_records import JobRecords
from ..content._service import Content
from ..messaging._inbound_message import Inbound
from ..messaging._port import Port
from ..messaging._serialization import Cause, Frame, sender_of, traceparent
from ..observability._counters import ActivityTracker, NodeStatistics
from ..peers import Electorate, PeerView
from ..transports._interface import Transport
from ._host_protocols import AgentView
from ._requests import Speaker

R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class Delivery:
    """How a message came: the attempt at a durable event and, where frames are signed, the frame's place among those of
    its sender to this subject.

    Attributes:
        attempt: 1 for the first attempt, and for live messages. Above 1, a handler may have begun with the event
            before.
        last: whether a defect of the handler now sends the event to the dead letters.
        sequence: the event's number in its stream; 0 for live messages.
        number: the frame's number among those of this sender, in its present lifetime, to this subject, from 1; 0 where
            frames are not signed.
        skipped: the number of live frames just before this one that had not come yet. In a queue group, other members
            usually got them.
        late: whether a later live frame came before this one.
    """

    attempt: int
    last: bool
    sequence: int
    number: int = 0
    skipped: int = 0
    late: bool = False


class Context(Speaker):
    """Describes the message that a behavior handles, and sends others.

    A context belongs to one message, tick or start. It may be kept: messages that are sent through it later still count
    as caused by that message.
    """

    __slots__ = ("_attempt", "_host", "_inbound", "_index")

    def __init__(
        self,
        host: AgentView,
        inbound: Inbound | None = None,
        index: int = 0,
        attempt: tuple[int, bool] = (1, False),
    ) -> None:
        self._host = host
        self._inbound = inbound
        self._index = index
        self._attempt = attempt

    def __repr__(self) -> str:
        return f"<Context of {self.me}, message {self.message_id or 'none'}>"

    # -- agent and message -----------------------------------------------------------------------------------------

    @property
    def me(self) -> str:
        """This agent's name."""
        return self._host.name

    @property
    def node(self) -> str:
        """The node's name."""
        return self._host.node

    @property
    def epoch(self) -> int:
        """The node's start time in milliseconds since 1970, with 20 random bits below. It identifies this lifetime of
        the node."""
        return self._host.epoch

    @property
    def realm(self) -> str:
        """The realm's name."""
        return self._host.port.bus.subjects.realm

    @property
    def sender(self) -> str:
        """The sender's name; empty for a foreign client, and outside a message. Without signed frames it is a claim."""
        return self._inbound.frame.source if self._inbound else ""

    @property
    def sender_key(self) -> bytes:
        """The public key that signed the message, 32 bytes; empty where frames are not signed."""
        opened = self._inbound.opened if self._inbound else None
        return opened.key if opened is not None else b""

    @property
    def sender_epoch(self) -> int:
        """The `epoch` of the sender's node; 0 for a foreign client, and outside a message."""
        inbound = self._inbound
        return inbound.frame.epoch if inbound and inbound.frame.source else 0

    @property
    def message_id(self) -> str:
        """``sender:epoch:sequence`` of the message. Of a foreign client's durable event it is the ``Nats-Msg-Id``, or
        else the event's number in the stream. Empty for other messages of foreign clients, and outside a message."""
        inbound = self._inbound
        if inbound is None:
            return ""
        return str(inbound.frame.message_id(self._index)) if inbound.frame.source else inbound.stored_id

    @property
    def subject(self) -> str:
        """The subject that the message came on; empty outside a message."""
        return self._inbound.subject if self._inbound else ""

    @property
    def topic(self) -> str:
        """The topic of the event; empty when it has none."""
        return self._host.port.bus.subjects.topic(self._inbound.subject) if self._inbound else ""

    @property
    def hops(self) -> int:
        """The length of the chain of messages that caused this one."""
        return self._inbound.frame.hops if self._inbound else 0

    @property
    def trace(self) -> str:
        """The W3C traceparent of the message: the one that came with it, or else one that follows from the ids of the
        first message of its chain and of itself. Empty outside a message, and for live messages of foreign clients
        without one."""
        inbound = self._inbound
        if inbound is None:
            return ""
        caused = inbound.caused(self._index)
        return caused.trace or traceparent(caused.first, caused.message)

    @property
    def cause(self) -> str:
        """The id of the message whose handler has sent this one; empty for a first message."""
        return self._inbound.frame.cause(self._index).message if self._inbound else ""

    @property
    def origin(self) -> str:
        """The sender of the first message of the chain that led here; empty for a foreign client, and outside a
        message. Like `sender`, it is a claim where frames are not signed, and the claim of the sender where they
        are."""
        inbound = self._inbound
        return sender_of(inbound.caused(self._index).first) if inbound is not None else ""

    @property
    def budget(self) -> str:
        """The name of the budget that pays for this message; empty for none. It pays for the messages that are sent
        through this context, too."""
        payment = self._inbound.frame.cause(self._index).budget if self._inbound else None
        return "" if payment is None else payment.name

    @property
    def budget_owner(self) -> str:
        """The agent or node that has set `budget`; empty without one. Like `origin`, it is a claim. Only a budget that
        was declared (`agentbus.conversations.declare`) is checked, when a model is to be paid from it."""
        payment = self._inbound.frame.cause(self._index).budget if self._inbound else None
        return "" if payment is None else payment.owner or self.origin

    @property
    def deadline_s(self) -> float | None:
        """Seconds until the requester stops waiting; None without a requester."""
        return self._remaining_s()

    @property
    def delivery(self) -> Delivery | None:
        """The attempt at a durable event, or the place of a signed message among those of its sender; None for other
        messages, and outside a message."""
        inbound = self._inbound
        if inbound is None or (inbound.job is None and inbound.opened is None):
            return None
        job, opened = inbound.job, inbound.opened
        sequence = job.sequence if job is not None else 0
        if opened is None:
            return Delivery(*self._attempt, sequence)
        return Delivery(*self._attempt, sequence, opened.number, opened.skipped, opened.late)

    @property
    def contract(self) -> Contract | None:
        """The award that brought this job; None for a request without a call for proposals."""
        engagement = self._inbound.engagement if self._inbound else None
        if engagement is None:
            return None
        return engagement.contract if isinstance(engagement, ActiveContract) else None

    # -- the surroundings ------------------------------------------------------------------------------------------

    def now(self) -> float:
        """The event loop's time, in seconds: monotonic, and virtual in a simulation."""
        return self._host.port.bus.loop.time()

    def clock(self) -> float:
        """The node's clock: seconds since 1970, virtual in a simulation. It may jump: measure time with `now`."""
        return self._host.port.bus.clock_us() / 1e6

    @property
    def rng(self) -> random.Random:
        """The agent's random numbers: seeded in a simulation."""
        return self._host.rng

    @property
    def log(self) -> late.FilteringBoundLogger:
        """A logger with the methods of structlog's, bound to realm, node, agent and, in a message, its id."""
        message_id = self.message_id
        return self._host.log.bind(message_id=message_id) if message_id else self._host.log

    @property
    def peers(self) -> PeerView:
        """The agents that are alive, as far as this node knows."""
        return self._host.peers

    @property
    def electorate(self) -> Electorate | None:
        """The identities that vote in the realm. None on a node without an identity: votes are counted by name then."""
        return self._host.electorate

    def hear_decisions(self, take: Callable[[DecisionRecord], None]) -> Callable[[], None]:
        """Calls `take` with each decision that this node's agents make about a job, until the returned function is
        called. `take` must not wait."""
        return self._host.port.bus.shared(JobRecords).decisions.hand_to(take)

    def hear_sent(self, take: Callable[[str, Frame], None]) -> Callable[[], None]:
        """Calls `take` with the subject and the frame of each message that this node sends, just before it is sent,
        until the returned function is called. `take` must neither wait nor raise. Plain protobuf is not in frames."""
        return self._host.port.bus.hand_sealed_to(take)

    @property
    def content(self) -> Content:
        """Data of any size, addressed by its bytes: see `agentbus.content.Content`."""
        return self._host.content

    def session(
        self, name: str, *, limit: int | None = None, overflow: late.Overflow = "summarize"
    ) -> AbstractAsyncContextManager[late.Session]:
        """Continues a conversation of this agent: see `agentbus.conversations.session`."""
        return late.session(self, name, limit=limit, overflow=overflow)

    def tools(self, wanted: str = "") -> Sequence[late.ToolQuery]:
        """The tools of other agents whose name, tags or description fit, for ``Model.talk(tools=[...])``. Each turn
        looks for them anew."""
        return late.wanted(self, wanted)

    def statistics(self) -> NodeStatistics:
        """The present counters of the node and all its agents."""
        return self._host.node_statistics()

    def activity(self) -> ActivityTracker:
        """Finds the agents of this node that have done something since it was last asked, by `ActivityTracker.look`. With
        thousands of agents it takes far less time than `statistics`."""
        return self._host.node_activity()

    @property
    def transport(self) -> Transport:
        """The node's transport, for agents that keep streams of their own."""
        return self._host.port.bus.transport

    # -- computing -------------------------------------------------------------------------------------------------

    async def work(self, function: Callable[..., R], *args: Any, process: bool = False, takes_s: float = 0.0) -> R:
        """Runs a computation or a blocking call outside the event loop, so that it does not hold up other agents.

        An agent runs one such function at a time, or as many as its `work_limit` says. The next one waits. If this
        handler is cancelled, a function in a thread runs to its end, and its result is dropped. A function in a process
        is interrupted: its `finally` blocks have a second. Until the function has ended, it keeps the `key` of the
        handler's request, and a stop waits for it before the agent's resources are closed.

        Args:
            function: what to run. The values of a generator function come as a list.
            args: its arguments. `functools.partial` takes those with names.
            process: whether it runs in a process, not in a thread. There it uses another processor. The function must
                be at the top of a module, and its arguments and its result plain values.
            takes_s: how long it takes in a simulation, in virtual seconds.

        Returns:
            What the function returns.

        Raises:
            Busy: the agent had no place for it until the deadline of the request.
            TypeError: the function is async, or can't be sent to a process.
            ChildProcessError: the process has ended before the function, for want of memory say.
            RuntimeError: the function called `sys.exit`.
            Exception: what the function raises.
        """
        owner = None if self._inbound is None else (self._inbound, self._index)
        return await self._host.work(function, args, process, takes_s, self.deadline_s, owner)

    async def step(self, name: str, function: Callable[..., Awaitable[R] | R], *args: Any) -> R:
        """Does something once in a durable turn, see `rpc`: if another process continues the turn later, it gets the
        stored result, and the function is not called again. In other handlers, this only calls the function.

        If the process dies during the step, or before its result is stored, the function is called again.

        Args:
            name: what it does. Steps of one name are told apart by their order.
            function: a function, or an async one.
            args: its arguments.

        Returns:
            What the function returns: None, numbers, text, bytes, a protobuf message, or lists and dictionaries of what
            JSON has. In a durable turn, a tuple comes back as a list.

        Raises:
            Exception: what the function raises. In a durable turn that is stored, too, and is an `AgentBusError`: other
                exceptions come as `HandlerFailed`.
        """
        result: Any = function(*args)
        return await result if isawaitable(result) else result

    @property
    def working(self) -> int:
        """How many functions of `work` this agent runs now, those included whose result nobody waits for any more."""
        return self._host.working

    # -- speaking --------------------------------------------------------------------------------------------------

    def _port(self) -> Port:
        return self._host.port

    def _peers(self) -> PeerView:
        return self._host.peers

    def _logger(self) -> late.FilteringBoundLogger:
        return self._host.log

    def _cause(self) -> tuple[int, Cause | str]:
        inbound = self._inbound
        return (0, "") if inbound is None else (inbound.frame.hops + 1, inbound.caused(self._index))

    def _remaining_s(self) -> float | None:
        inbound = self._inbound
        if inbound is None or not inbound.frame.deadlines_ms:
            return None
        deadline = inbound.frame.deadlines_ms[self._index]
        return inbound.received_s + deadline / 1000 - self.now() if deadline else None

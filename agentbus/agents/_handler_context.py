"""`Context`, through which a handler inspects its message, sends messages and uses the services of its node."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from copy import copy
from dataclasses import dataclass
from inspect import isawaitable
from typing import Any, Self, TypeVar

from .. import _upward as upward
from ..bidding._awarded_jobs import ActiveContract, Contract
from ..bidding._decision_history import DecisionRecord
from ..bidding._job_records import JobRecords
from ..content._public_api import Content
from ..messaging._inbound_message import Inbound, is_traceparent
from ..messaging._sending_port import Port
from ..messaging._serialization import Cause, Frame, sender_of, traceparent
from ..observability._counters import ActivityTracker, NodeStatistics
from ..peers import Electorate, PeerView
from ..transports._interface import Transport
from ._agent_and_node_views import AgentView
from ._request_and_gather import Speaker

R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class Delivery:
    """Delivery details of a durable event or a signed message.

    Attributes:
        attempt: the number of this attempt. It is 1 for live messages. Above 1, a handler may have started the event
            before.
        last: whether a bug in the handler would turn the event into a dead letter.
        sequence: the event's sequence number in its stream, or 0 for live messages.
        number: the position of the frame, from 1, among the frames that the sender has sent to this subject since it
            started. It is 0 if frames are not signed.
        skipped: how many live frames directly before this one have not arrived. In a queue group, other members usually
            received them.
        late: whether a later live frame arrived before this one.
    """

    attempt: int
    last: bool
    sequence: int
    number: int = 0
    skipped: int = 0
    late: bool = False


class DerivedTrace(str):
    """The traceparent of a handler's span, if receivers can derive it. Messages do not carry it."""

    __slots__ = ()


class Context(Speaker):
    """Describes the message that a behavior is handling, and sends further messages. Every handler receives one.

    A context belongs to one message, tick or start, and you may keep it for as long as the agent runs. Messages that
    are sent through it count as caused by its message. They carry that message's cause, origin, budget, trace and
    deadline.
    """

    __slots__ = ("_attempt", "_host", "_inbound", "_index", "_trace")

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
        self._trace = ""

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
        """An identifier of this run of the node: its start time in milliseconds since 1970, followed by 20 random
        bits.
        """
        return self._host.epoch

    @property
    def realm(self) -> str:
        """The realm's name."""
        return self._host.port.bus.subjects.realm

    @property
    def sender(self) -> str:
        """The sender's name. It is empty for a plain NATS client and outside a message, and is verified only if frames
        are signed.
        """
        return self._inbound.frame.source if self._inbound else ""

    @property
    def sender_key(self) -> bytes:
        """The 32-byte public key that signed the message. It is empty if frames are not signed."""
        opened = self._inbound.opened if self._inbound else None
        return opened.key if opened is not None else b""

    @property
    def sender_epoch(self) -> int:
        """The `epoch` of the sender's node. It is 0 for a plain NATS client and outside a message."""
        inbound = self._inbound
        return inbound.frame.epoch if inbound and inbound.frame.source else 0

    @property
    def message_id(self) -> str:
        """The id of the message, in the form ``sender:epoch:sequence``.

        For a durable event from a plain NATS client, it is the ``Nats-Msg-Id`` header or else the stream sequence
        number. It is empty for other messages from plain clients, and outside a message.
        """
        inbound = self._inbound
        if inbound is None:
            return ""
        return str(inbound.frame.message_id(self._index)) if inbound.frame.source else inbound.stored_id

    @property
    def subject(self) -> str:
        """The subject on which the message arrived. It is empty outside a message."""
        return self._inbound.subject if self._inbound else ""

    @property
    def topic(self) -> str:
        """The topic of the event, or an empty string."""
        return self._host.port.bus.subjects.topic(self._inbound.subject) if self._inbound else ""

    @property
    def hops(self) -> int:
        """The length of the chain of messages that caused this one."""
        return self._inbound.frame.hops if self._inbound else 0

    @property
    def trace(self) -> str:
        """The W3C traceparent of the message.

        If the message carried none, it is derived from the ids of this message and the first message of its chain. It
        is empty outside a message, and for live messages from plain NATS clients that sent none. `with_trace` replaces
        it.
        """
        inbound = self._inbound
        if inbound is None or self._trace:
            return self._trace
        caused = inbound.caused(self._index)
        return caused.trace or traceparent(caused.first, caused.message)

    @property
    def cause(self) -> str:
        """The id of the message whose handler sent this message. It is empty for the first message of a chain."""
        return self._inbound.frame.cause(self._index).message if self._inbound else ""

    @property
    def origin(self) -> str:
        """The sender of the first message in this chain. It is empty for a plain NATS client and outside a message.

        The value is not verified. If frames are signed, you know only that `sender` has claimed it.
        """
        inbound = self._inbound
        return sender_of(inbound.caused(self._index).first) if inbound is not None else ""

    @property
    def budget(self) -> str:
        """The name of the budget that pays for this message and for messages sent through this context, or an empty
        string.
        """
        payment = self._inbound.frame.cause(self._index).budget if self._inbound else None
        return "" if payment is None else payment.name

    @property
    def budget_owner(self) -> str:
        """The agent or node that set `budget`, or an empty string.

        Like `origin`, the value is not verified. It is checked only when a model call is charged to a budget that was
        declared with `agentbus.conversations.declare`.
        """
        payment = self._inbound.frame.cause(self._index).budget if self._inbound else None
        return "" if payment is None else payment.owner or self.origin

    @property
    def deadline_s(self) -> float | None:
        """Seconds until the requester stops waiting, or None if there is no requester."""
        return self._remaining_s()

    @property
    def delivery(self) -> Delivery | None:
        """The delivery details of a durable event or a signed message. It is None for other messages and outside a
        message.
        """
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
        """The contract under which this job was awarded, or None for a request that was not put out to bid."""
        engagement = self._inbound.engagement if self._inbound else None
        if engagement is None:
            return None
        return engagement.contract if isinstance(engagement, ActiveContract) else None

    # -- node services -------------------------------------------------------------------------------------------------

    def now(self) -> float:
        """The event loop's time, in seconds: monotonic, and virtual in a simulation."""
        return self._host.port.bus.loop.time()

    def clock(self) -> float:
        """Returns the node's wall clock in seconds since 1970, which is virtual in a simulation. It may jump, so use
        `now` for durations.
        """
        return self._host.port.bus.clock_us() / 1e6

    @property
    def rng(self) -> random.Random:
        """The agent's random number generator, which is seeded in a simulation."""
        return self._host.rng

    @property
    def log(self) -> upward.FilteringBoundLogger:
        """A structlog-style logger that is bound to the realm, the node, the agent and the message id."""
        message_id = self.message_id
        return self._host.log.bind(message_id=message_id) if message_id else self._host.log

    @property
    def peers(self) -> PeerView:
        """The agents that are alive, as far as this node knows."""
        return self._host.peers

    @property
    def electorate(self) -> Electorate | None:
        """The identities that may vote in the realm. It is None on a node without an identity, where votes are counted
        by name.
        """
        return self._host.electorate

    def hear_decisions(self, take: Callable[[DecisionRecord], None]) -> Callable[[], None]:
        """Subscribes `take` to the bidding decisions of this node's agents, and returns a function that unsubscribes.
        `take` must not block.
        """
        return self._host.port.bus.shared(JobRecords).decisions.hand_to(take)

    def hear_sent(self, take: Callable[[str, Frame], None]) -> Callable[[], None]:
        """Calls `take` with the subject and frame of each message just before this node sends it, and returns a
        function that unsubscribes.

        `take` must not block or raise. Messages sent as plain protobuf have no frame and are not reported.
        """
        return self._host.port.bus.hand_sealed_to(take)

    @property
    def content(self) -> Content:
        """The content store, for data of any size that is addressed by its hash. See `agentbus.content.Content`."""
        return self._host.content

    def session(
        self, name: str, *, limit: int | None = None, overflow: upward.Overflow = "summarize"
    ) -> AbstractAsyncContextManager[upward.Session]:
        """Opens or continues a conversation of this agent. See `agentbus.conversations.session`."""
        return upward.session(self, name, limit=limit, overflow=overflow)

    def tools(self, wanted: str = "") -> Sequence[upward.ToolQuery]:
        """Selects the tools of other agents by name, tag or description, for ``Model.talk(tools=[...])``. The search is
        repeated in each turn.
        """
        return upward.wanted(self, wanted)

    def statistics(self) -> NodeStatistics:
        """Returns the current counters of the node and all its agents."""
        return self._host.node_statistics()

    def activity(self) -> ActivityTracker:
        """Returns a tracker whose `look` method lists the agents of this node that were active since the previous
        call. With thousands of agents, it is much faster than `statistics`.
        """
        return self._host.node_activity()

    @property
    def transport(self) -> Transport:
        """The node's transport, for agents that manage their own streams."""
        return self._host.port.bus.transport

    # -- computing -------------------------------------------------------------------------------------------------

    async def work(self, function: Callable[..., R], *args: Any, process: bool = False, takes_s: float = 0.0) -> R:
        """Runs a computation or a blocking call outside the event loop, so that it does not block other agents.

        An agent runs at most `work_limit` such functions at once (one by default), and further calls wait. If the
        handler is cancelled, a function in a thread runs to its end and its result is dropped. A function in a process
        is interrupted, and its `finally` blocks get one second. Until the function has ended, it holds the `key` of the
        handler's request, and a stop waits for it before closing the agent's resources.

        Args:
            function: the function to run. The values of a generator function are returned as a list.
            args: its positional arguments. Use `functools.partial` for keyword arguments.
            process: run the function in a process instead of a thread, so that it can use another CPU core. The
                function must be defined at module level, and its arguments and result must be picklable.
            takes_s: the duration of the call in a simulation, in virtual seconds.

        Returns:
            The function's result.

        Raises:
            Busy: `work_limit` functions were still running at the request's deadline.
            TypeError: the function is async, or can't be sent to a process.
            ChildProcessError: the process ended before the function did, for example because it ran out of memory.
            RuntimeError: the function called `sys.exit`.
            Exception: any exception that the function raises.
        """
        owner = None if self._inbound is None else (self._inbound, self._index)
        return await self._host.work(function, args, process, takes_s, self.deadline_s, owner)

    async def step(self, name: str, function: Callable[..., Awaitable[R] | R], *args: Any) -> R:
        """Runs a function once in a durable turn (see `rpc`), and stores its result.

        If another process resumes the turn, it gets the stored result and does not call the function again. The
        function is called again only if the process died before the result was stored. Outside a durable turn, this
        method just calls the function.

        Args:
            name: the name of the step. Steps with the same name are distinguished by their order.
            function: a regular or async function.
            args: its arguments.

        Returns:
            The function's result, which may be None, a number, a string, bytes, a protobuf message, or lists and
            dictionaries of JSON values. In a durable turn, a tuple is returned as a list.

        Raises:
            Exception: any exception that the function raises. In a durable turn the error is stored too, and exceptions
                other than `AgentBusError` are raised as `HandlerFailed`.
        """
        result: Any = function(*args)
        return await result if isawaitable(result) else result

    @property
    def working(self) -> int:
        """The number of `work` functions that this agent is running, including those whose caller was cancelled."""
        return self._host.working

    # -- sending -------------------------------------------------------------------------------------------------------

    def with_trace(self, traceparent: str) -> Self:
        """Returns a copy of this context whose messages continue another trace or span.

        Args:
            traceparent: a W3C traceparent. An empty or invalid value is ignored, as the standard requires.
        """
        if not is_traceparent(traceparent):
            return self
        traced = copy(self)
        traced._trace = traceparent[:]  # a plain string, not a `DerivedTrace`
        return traced

    def speaking_as(self, name: str) -> Context:
        """Returns a context that sends under another name, for example for the client of a gateway.

        Each of its messages starts a chain, so receivers see the name as `sender` and `origin`. No agent of that name
        is hosted, and only replies reach it. Keep the context for further messages.

        Raises:
            SubjectError: the name is invalid.
            Unauthorized: the node has an identity that does not include the name.
        """
        port = self._host.port.named(name)
        if port.bus.guard is not None:
            port.bus.guard.vouch(name)
        return _RenamedContext(self._host, port)

    def _port(self) -> Port:
        return self._host.port

    def _peers(self) -> PeerView:
        return self._host.peers

    def _logger(self) -> upward.FilteringBoundLogger:
        return self._host.log

    def _cause(self) -> tuple[int, Cause | str]:
        inbound = self._inbound
        if inbound is None:
            return 0, self._trace
        cause = inbound.caused(self._index)
        if self._trace and type(self._trace) is not DerivedTrace:
            cause = cause._replace(trace=self._trace)
        return inbound.frame.hops + 1, cause

    def _remaining_s(self) -> float | None:
        inbound = self._inbound
        if inbound is None or not inbound.frame.deadlines_ms:
            return None
        deadline = inbound.frame.deadlines_ms[self._index]
        return inbound.received_s + deadline / 1000 - self.now() if deadline else None


class _RenamedContext(Context):
    """See `Context.speaking_as`."""

    __slots__ = ("_own_port",)

    def __init__(self, host: AgentView, port: Port) -> None:
        super().__init__(host)
        self._own_port = port

    @property
    def me(self) -> str:
        return self._own_port.source

    def _port(self) -> Port:
        return self._own_port

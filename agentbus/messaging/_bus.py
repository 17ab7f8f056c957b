"""The bus: typed messages on one side, frames on the wire on the other.

Each node has one `Bus`. It completes the frames that the node's agents send, reads incoming frames once, and passes
them to listeners as `Inbound`. Each agent sends through a `Port` of its own, which names it as the sender.

Order: messages from one port to one subject arrive in the order they were sent. Sequence numbers are the bus's,
given when a frame is complete, and name the message together with the sender and the epoch.

Way out: `Port` -> `MessageBatch` (coalesced) -> `Bus.emit` (numbered, complete, signed by a guard) -> `Transport.send`.
Way in: `Transport` -> `FrameSubscription` -> `FrameDecoder` (verified, decoded) -> listener; replies -> `ReplyInbox` -> `CallRegistry`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from google.protobuf.message import Message

from .._subjects import Subjects
from ..errors import AgentBusError, Closed
from ..limits import Limits, Watcher
from ..transports._interface import Confirming, FrameGuard, Headers, Subscription, Transport
from ._accepted_requests import PendingRequests
from ._decoder import FrameDecoder, FrameSubscription
from ._first_heartbeat import FirstHeartbeatTimer
from ._frame_sender import FrameSender
from ._heartbeat_monitor import HeartbeatMonitor
from ._inbound_message import Inbound, Listener
from ._large_receive import LargeMessageReceiver
from ._large_send import LargeMessageSender
from ._plain_clients import PlainClientReplies
from ._reply_inbox import BROKER_ONLY, ReplyInbox

T = TypeVar("T")

END_S = 2.0
"""Seconds that a value of `Bus.shared` has to end its work when the node stops."""
MAX_HOPS = 64
"""Messages that cause one another beyond that many are taken for a loop."""


class Bus(FrameSender):
    """A node's connection to its realm.

    Args:
        transport: the wire; connected by the node.
        subjects: the realm's subjects.
        node: the node's name.
        epoch: when this life of the node began, milliseconds since 1970, and 20 bits of chance below them.
        clock_us: microseconds since 1970.
        guard: signs and verifies frames, if there is an identity.
        on_malformed: called for malformed or refused messages, with the subject and the reason.
        limits: what one sender may have of a behavior.

    Attributes:
        loop, thread: where the node runs.
        watcher: is notified of violations by senders.
        exceeded: by sender, the messages a second that it was allowed when it last sent too many.
        pending: the requests that this node has accepted and not answered yet.
        lookout: watches the agents that answer this node's calls.
        causes: what this node has sent lately, and what caused it.
        closed: whether the node was stopped.
        settled: set when the node's first agents have started.
        on_answer: called with the sender of answers, while somebody wants to know.
        on_unheard: called for messages to an agent that nobody has got, with its name and their number.
        on_lost: called for messages that came and could not be had whole: their subject, their number and the reason.
        reading: reads what comes.
        own_inbox: hears what comes to the node itself.
        foreign: answers clients that do not use agentbus.
        of_identities: whether the realm has identities; see `trust_broker_only`.
        reply_end: the end of a request's reply subject.
        departures, arrivals: messages that are larger than the broker takes; None: there are none.
    """

    def __init__(
        self,
        transport: Transport,
        subjects: Subjects,
        *,
        node: str,
        epoch: int,
        clock_us: Callable[[], int],
        on_malformed: Callable[[str, AgentBusError], None],
        guard: FrameGuard | None = None,
        max_hops: int = MAX_HOPS,
        limits: Limits | None = None,
    ) -> None:
        self.subjects = subjects
        self.node = node
        inbox = self.inbox_of(node, epoch)
        super().__init__(transport, inbox=inbox, epoch=epoch, clock_us=clock_us, guard=guard, on_malformed=on_malformed)
        self.max_hops = max_hops
        self.limits = limits
        self.of_identities = False
        self.closed = False
        self.settled = asyncio.Event()
        self.on_unheard: Callable[[str, int], None] = lambda _agent, _count: None
        self.on_lost: Callable[[str, int, AgentBusError], None] = lambda _subject, _count, _error: None
        self._inbox_subscriptions: list[Subscription] = []
        self._shared: dict[Callable[[Bus], Any], Any] = {}
        self.pending = PendingRequests(node, self.loop)
        self.lookout = HeartbeatMonitor(self.calls, transport, self.inbox_of)
        self.calls.unsigned = FirstHeartbeatTimer(self.calls, self.deadlines, transport).expect
        self.departures: LargeMessageSender | None = None
        self.foreign = PlainClientReplies(self, subjects)
        self.reading = FrameDecoder(guard, self.counters, self.foreign, self.refuse)
        self.exceeded = self.reading.exceeded
        self.own_inbox = ReplyInbox(
            inbox,
            decoder=self.reading,
            calls=self.calls,
            monitor=self.lookout,
            pending=self.pending,
            plain_listeners=self.foreign.listeners,
            refuse=self.refuse,
            signed=guard is not None,
        )

    @property
    def arrivals(self) -> LargeMessageReceiver | None:
        """Fetches incoming messages above the broker's limit; None if the node accepts none."""
        return self.reading.large

    @arrivals.setter
    def arrivals(self, receiver: LargeMessageReceiver | None) -> None:
        self.reading.large = receiver

    @property
    def on_answer(self) -> Callable[[str], None] | None:
        """If set, it is called with the sender of each frame of replies."""
        return self.own_inbox.on_answer

    @on_answer.setter
    def on_answer(self, callback: Callable[[str], None] | None) -> None:
        self.own_inbox.on_answer = callback

    @property
    def watcher(self) -> Watcher | None:
        """The watcher that `watch` has set."""
        return self.reading.watcher

    def inbox_of(self, node: str, epoch: int) -> str:
        """Where a node hears answers in one of its lives."""
        return f"{self.subjects.realm}.in.{node}.{epoch:x}"

    def open(self) -> None:
        """Begins to hear replies. Raises `ConfigurationError` when its guard is not for this node."""
        if isinstance(self.transport, Confirming):
            self.transport.count_by(lambda: self.counters.messages_sent)
        if self.guard is not None:
            self.guard.begin(self.transport, realm=self.subjects.realm, node=self.node, clock_us=self.clock_us)
        heard = [self.subjects.inbox(self.node)]
        if self.of_identities:
            heard.append(heard[0] + BROKER_ONLY)
        self._inbox_subscriptions = [self.transport.subscribe(pattern, self.own_inbox.receive) for pattern in heard]

    def watch(self, watcher: Watcher | None) -> None:
        """Sets the watcher, which decides whose messages are accepted, and is notified of violations; None for none."""
        self.reading.watcher = watcher
        if self.guard is not None:
            self.guard.watcher = watcher

    def shared(self, kind: Callable[[Bus], T]) -> T:
        """The one value of the class `kind` that all users of this bus share, made of it when it is first asked for:
        data of packages that the bus knows nothing of."""
        found: T | None = self._shared.get(kind)
        if found is None:
            found = self._shared[kind] = kind(self)
        return found

    async def end_shared(self) -> None:
        """Lets the values of `shared` that have an ``aclose`` end their work, while there is a link. Each has
        `END_S`."""
        for value in list(self._shared.values()):
            if (aclose := getattr(value, "aclose", None)) is not None:
                with suppress(AgentBusError, TimeoutError):
                    async with asyncio.timeout(END_S):
                        await aclose()

    def close(self, *, crash: bool = False) -> None:
        """Sends all collected messages, and ends every open call with `Closed`, where it is answered, too, unless it
        is a crash."""
        for call in () if crash else self.calls:
            self.lookout.leave(call)
        self.end_turn()
        self.closed = True
        for traffic in (self.departures, self.arrivals):
            if traffic is not None:
                traffic.close()
        self.lookout.close()
        self.pending.close()
        self._late.close()
        for subscription in self._inbox_subscriptions:
            subscription.unsubscribe()
        self.calls.close(Closed("the node was closed while waiting for an answer"))
        self.deadlines.close()
        if self.guard is not None:
            self.guard.end()

    def trust_broker_only(self) -> None:
        """Call it before `open` in a realm with identities. Then "no responders" counts only on subjects that no client
        may publish to, and unsigned requests are answered only into inboxes."""
        self.of_identities = self.own_inbox.broker_only = self.foreign.inboxes_only = True
        self.reply_end = BROKER_ONLY

    @property
    def unconfirmed(self) -> int:
        """Messages that were sent just before a link was lost, and may not have reached the broker, at most."""
        return self.transport.unconfirmed if isinstance(self.transport, Confirming) else 0

    def listen(self, subject: str, listener: Listener, type_name: str = "", queue: str = "") -> Subscription:
        """Hands all that comes on `subject`, a pattern, to `listener`.

        Args:
            type_name: the type expected there; if empty, the subject's last token says it.
            queue: the queue group, if any.
        """
        name = f"{subject} {queue}" if self.guard is not None else ""
        return self.transport.subscribe(
            subject, FrameSubscription(self.reading, name, type_name, listener).receive, queue
        )

    def hear(self, type_name: str, listener: Listener) -> None:
        """See `ReplyInbox.hear`."""
        self.own_inbox.hear(type_name, listener)

    def decode(
        self, subject: str, body: bytes, reply: str, headers: Headers | None, type_name: str = "", ear: str = ""
    ) -> Inbound | None:
        """See `FrameDecoder.decode`."""
        return self.reading.decode(subject, body, reply, headers, type_name, ear)

    def answer_foreign(
        self, reply: str, message: Message | None, error: BaseException | None, *, json: bool = False
    ) -> None:
        """See `PlainClientReplies.answer`."""
        self.foreign.answer(reply, message, error, json=json)

    def unheard(self, agent: str, count: int) -> None:
        """Counts and reports messages to an agent that nobody has got."""
        self.counters.unheard += count
        self.on_unheard(agent, count)

    def lost(self, subject: str, count: int, error: AgentBusError) -> None:
        """Counts and reports messages that came and could not be had whole."""
        self.counters.lost += count
        self.on_lost(subject, count, error)

    def refuse(self, subject: str, error: AgentBusError) -> None:
        """Counts and reports a message that is not accepted."""
        self.counters.malformed += 1
        self._on_malformed(subject, error)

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
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from threading import get_ident
from typing import Any, TypeVar

from google.protobuf.message import Message

from .._subjects import Subjects
from ..errors import AgentBusError, Closed, NotConnected, SchemaMismatch, Unauthorized
from ..limits import Limits, Watcher
from ..transports._interface import Confirming, FrameGuard, Headers, Subscription, Transport
from ._accepted_requests import PendingRequests
from ._batching import MessageBatch, joined
from ._buffered_replies import BufferedReplies
from ._call_registry import CallRegistry, RequestCall
from ._cause_history import CauseHistory
from ._deadline_queue import DeadlineQueue
from ._decoder import FrameDecoder
from ._first_heartbeat import FirstHeartbeatTimer
from ._frames import encode_one
from ._heartbeat_monitor import HeartbeatMonitor
from ._inbound_message import Inbound, Listener
from ._large_receive import LargeMessageReceiver
from ._large_send import LargeMessageSender
from ._plain_clients import PlainClientReplies
from ._reply_inbox import BROKER_ONLY, ReplyInbox
from ._serialization import PLAIN, SEALED, Cause, Frame, encode_frame
from ._subscription import FrameSubscription

T = TypeVar("T")

END_S = 2.0
"""Seconds that a value of `Bus.shared` has to end its work when the node stops."""
MAX_HOPS = 64
"""Messages that cause one another beyond that many are taken for a loop."""


@dataclass(slots=True)
class BusCounters:
    """The counts of a bus since it began.

    Attributes:
        frames_sent, frames_received: frames, foreign messages included.
        messages_sent: messages in frames sent.
        malformed: inbound bytes that were no frame of a known version, or that the guard refused.
        lost: messages that could not be sent after the call of their sender had returned, and large ones that came and
            could not be had whole.
        unheard: messages that were sent to an agent that is not there.
    """

    frames_sent: int = 0
    frames_received: int = 0
    messages_sent: int = 0
    malformed: int = 0
    lost: int = 0
    unheard: int = 0


class Bus:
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
        self.loop = asyncio.get_running_loop()
        self.thread = get_ident()
        self.transport = transport
        self.subjects = subjects
        self.node = node
        self.epoch = epoch
        self.max_hops = max_hops
        self.deadlines = DeadlineQueue(self.loop)
        self.calls = CallRegistry(self.deadlines)
        self.counters = BusCounters()
        self.inbox = self.inbox_of(node, epoch)
        self.clock_us = clock_us
        self.guard = guard
        self._sealed_takers: tuple[Callable[[str, Frame], None], ...] = ()
        self.of_identities = False
        self.reply_end = ""
        self._on_malformed = on_malformed
        self.limits = limits
        self.watcher: Watcher | None = None
        self.exceeded: dict[Hashable, float] = {}
        self._sequence = 1
        self.gathering: dict[tuple[str, str], MessageBatch] = {}
        self._turn_open = False
        self._inbox_subscriptions: list[Subscription] = []
        self._shared: dict[Callable[[Bus], Any], Any] = {}
        self.pending = PendingRequests(node, self.loop)
        self.lookout = HeartbeatMonitor(self)
        self.calls.unsigned = FirstHeartbeatTimer(self).expect
        self.causes = CauseHistory()
        self.closed = False
        self.settled = asyncio.Event()
        self.on_answer: Callable[[str], None] | None = None
        self.on_unheard: Callable[[str, int], None] = lambda _agent, _count: None
        self.on_lost: Callable[[str, int, AgentBusError], None] = lambda _subject, _count, _error: None
        self.departures: LargeMessageSender | None = None
        self.arrivals: LargeMessageReceiver | None = None
        self._late = BufferedReplies(self)
        self.reading = FrameDecoder(self)
        self.own_inbox = ReplyInbox(self)
        self.foreign = PlainClientReplies(self)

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
        self.watcher = watcher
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
        self.of_identities = True
        self.reply_end = BROKER_ONLY

    @property
    def unconfirmed(self) -> int:
        """Messages that were sent just before a link was lost, and may not have reached the broker, at most."""
        return self.transport.unconfirmed if isinstance(self.transport, Confirming) else 0

    # -- out -------------------------------------------------------------------------------------------------------

    def take_numbers(self, count: int) -> int:
        """The first of `count` fresh sequence numbers."""
        first = self._sequence
        self._sequence = first + count
        return first

    def hold(self) -> None:
        """Sends all further messages of this turn of the event loop at its end, with one write."""
        if not self._turn_open:
            self._turn_open = True
            self.loop.call_soon(self.end_turn)

    def gathered(self, lane: MessageBatch) -> None:
        """The lane has got its first message: it goes at once when the turn has sent nothing yet, else at its end."""
        if self._turn_open:
            self.yield_to(lane)
            self.gathering[lane.source, lane.subject] = lane
            return
        self._turn_open = True
        self.loop.call_soon(self.end_turn)
        self.emit(lane)

    def yield_to(self, lane: MessageBatch) -> None:
        """Sends the messages of another lane of the same sender to the same subject first, which keeps their order."""
        earlier = self.gathering.pop((lane.source, lane.subject), None)
        if earlier is not None and earlier is not lane and earlier.payloads:
            self.emit(earlier)

    def end_turn(self) -> None:
        """Completes and sends the frames of all lanes."""
        self._turn_open = False
        if self.gathering:
            dirty, self.gathering = self.gathering, {}
            lanes = joined(dirty.values())
            if len(lanes) > 1:
                self.transport.hold()
            for lane in lanes:
                self.emit(lane)

    def emit(self, lane: MessageBatch, nobody: Callable[[], None] | None = None) -> None:
        """Completes a lane's frame and sends it. If that fails, its calls fail, and other messages are counted.

        Args:
            nobody: called if the broker says that nobody has got the frame.
        """
        frame, calls = lane.take(self.epoch, self.take_numbers(len(lane.payloads)), self.clock_us())
        self._send(lane.subject, frame, calls, nobody)

    def begins_turn(self) -> bool:
        """Whether this turn of the event loop has sent nothing yet. The next message goes at once then, by itself."""
        if self._turn_open:
            return False
        self._turn_open = True
        self.loop.call_soon(self.end_turn)
        return True

    def send_one(
        self, lane: MessageBatch, payload: bytes, deadline_ms: int, call: RequestCall | None, answer: int = 0
    ) -> None:
        """Sends a request or an answer without a cause in a frame of its own; otherwise like `emit`.

        Args:
            deadline_ms, call: of a request.
            answer: of an answer, the number of the request.
        """
        if self.gathering:
            self.yield_to(lane)
        number, subject = self._sequence, lane.subject
        self._sequence = number + 1
        head = (lane.type_name, lane.source, self.epoch, lane.hops, number, self.clock_us())
        calls = () if call is None else (call,)
        if self._sealed_takers or (calls and lane.asking is None):
            deadlines, answers = [deadline_ms] if calls else [], [answer] if answer else []
            self._send(subject, Frame(*head, [payload], deadlines, [], answers, asking=lane.asking), calls)
            return
        reply = ""
        if call is not None:
            self.calls.add(number, call)
            reply = f"{self.inbox}_{number}_1{self.reply_end}"
        try:
            body = encode_one(head, payload, deadline_ms, answer, lane.asking)
            self.transport.send(subject, self._signed(body, subject, reply, lane.source), reply)
        except (AgentBusError, ValueError, TypeError) as error:
            self._unsent(subject, error, calls, Frame(*head, [payload], answers=[answer] if answer else ()))
            return
        self.counters.frames_sent += 1
        self.counters.messages_sent += 1
        self.causes.sent_one(subject, head, answer)

    def _send(
        self,
        subject: str,
        frame: Frame,
        calls: Sequence[RequestCall],
        nobody: Callable[[], None] | None = None,
        *,
        known: bool = False,
    ) -> None:
        count, first = len(frame.payloads), frame.sequence
        reply = ""
        if calls or nobody is not None:
            # The broker's reports come to the reply subject, and have no other way to name the requests.
            reply = f"{self.inbox}_{first}_{count}{self.reply_end}"
            if nobody is not None:
                self.calls.unheard.watch(first, nobody)
            for number, call in enumerate(calls, first):
                if call.future.done():  # it was left before it was sent
                    call.sequence = number
                    self.calls.leave(call)
                else:
                    self.calls.add(number, call)
        try:
            self.transport.send(subject, self.seal(subject, frame, reply), reply)
        except (AgentBusError, ValueError, TypeError) as raised:
            self._unsent(subject, raised, calls, frame)
            return
        counters = self.counters
        counters.frames_sent += 1
        counters.messages_sent += count
        if (calls or frame.answers or self._sealed_takers) and not known:
            self.causes.sent(subject, frame)

    def send_again(self, subject: str, frame: Frame, nobody: Callable[[], None], *, known: bool) -> None:
        """Sends a frame of answers that could not be sent before, or that nobody has got; `nobody`: as for `emit`.
        `known`: `causes` has it."""
        frame.sequence = self.take_numbers(len(frame.payloads))
        self._send(subject, frame, (), nobody, known=known)

    def _unsent(self, subject: str, raised: Exception, calls: Sequence[RequestCall], frame: Frame) -> None:
        """A frame could not be sent: its calls fail, whole answers wait for the next link, the others are counted."""
        if frame.answers and not frame.parts and isinstance(raised, NotConnected):
            self._late.keep(subject, frame)
            return
        error = raised if isinstance(raised, AgentBusError) else SchemaMismatch(f"it can't be sent: {raised}")
        self.counters.lost += len(frame.payloads) - len(calls)
        if isinstance(error, Unauthorized):
            self._on_malformed(subject, error)
        for call in calls:
            call.fail(error)

    def seal(self, subject: str, frame: Frame, reply: str = "", *, durable: bool = False) -> bytes:
        """The frame's bytes as they travel. Raises `Unauthorized` when the guard refuses its sender."""
        for take in self._sealed_takers:
            take(subject, frame)
        return self._signed(encode_frame(frame), subject, reply, frame.source, durable=durable)

    def seal_event(self, lane: MessageBatch, payload: bytes, cause: Cause | str, number: int) -> bytes:
        """The same of a durable event, alone in its frame. `lane`, which must be empty, says whose it is."""
        if cause or self._sealed_takers:
            lane.put(payload, cause)
            frame, _ = lane.take(self.epoch, number, self.clock_us())
            body = self.seal(lane.subject, frame, durable=True)
            self.causes.sent(lane.subject, frame)
            return body
        head = (lane.type_name, lane.source, self.epoch, lane.hops, number, self.clock_us())
        body = self._signed(encode_one(head, payload, 0, 0, None), lane.subject, "", lane.source, durable=True)
        self.causes.sent_event(lane.subject, head)
        return body

    def _signed(self, body: bytes, subject: str, reply: str, source: str, *, durable: bool = False) -> bytes:
        if self.guard is None:
            return PLAIN + body
        return SEALED + self.guard.seal(
            body, subject=subject, reply=reply, source=source, epoch=self.epoch, durable=durable
        )

    @property
    def observed(self) -> bool:
        """Whether somebody wants to see each frame that is sent."""
        return bool(self._sealed_takers)

    def hand_sealed_to(self, take: Callable[[str, Frame], None]) -> Callable[[], None]:
        """Calls `take` with each complete frame and its subject, just before it is sent. The returned function ends
        that. `take` must neither wait, nor raise, nor change the frame."""
        self._sealed_takers += (take,)

        def end() -> None:
            self._sealed_takers = tuple(taker for taker in self._sealed_takers if taker is not take)

        return end

    # -- in --------------------------------------------------------------------------------------------------------

    def listen(self, subject: str, listener: Listener, type_name: str = "", queue: str = "") -> Subscription:
        """Hands all that comes on `subject`, a pattern, to `listener`.

        Args:
            type_name: the type expected there; if empty, the subject's last token says it.
            queue: the queue group, if any.
        """
        name = f"{subject} {queue}" if self.guard is not None else ""
        return self.transport.subscribe(subject, FrameSubscription(self, name, type_name, listener).receive, queue)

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

"""The outgoing half of the bus: numbers, encodes, signs and sends the frames of all ports of a node.

The first message of a loop iteration is sent at once, which keeps the latency low. Further messages wait in their
batches until the iteration ends, which keeps the throughput high. If the node publishes in every iteration, its events
wait a little longer (see `_steady_traffic`). Any other message sends those events first, so it does not overtake them.

Messages from one port to one subject arrive in the order in which they were sent. A frame gets its sequence numbers
when it is complete. A number identifies a message together with the sender and the epoch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from threading import get_ident

from ...errors import AgentBusError, Closed, NotConnected, SchemaMismatch, Unauthorized
from ...transports._interface import FlushNotifying, FrameGuard, Transport
from .._encoding._frames import encode_one
from .._encoding._serialization import FAILURE_TYPE, PLAIN, SEALED, Cause, Frame, encode_frame
from .._encoding._user_statements import UserStatements
from .._requests._deadline_queue import DeadlineQueue
from .._requests._pending_calls import CallRegistry, RequestCall
from ._batching import MessageBatch, joined
from ._causality_log import CauseHistory
from ._offline_reply_buffer import BufferedReplies
from ._record_gate import RecordGate
from ._steady_traffic import SteadyTraffic

CROWDED_S = 0.02
"""Seconds of silence after which a burst of requests or replies has ended."""
REPLY_SUFFIX = ".r"
"""The last token of a request's reply subject. `Bus.open` explains why that subject is longer than the inbox."""


@dataclass(slots=True)
class BusCounters:
    """Totals since the bus was created.

    Attributes:
        frames_sent, frames_received: Frames, including the messages of plain clients.
        messages_sent: Messages in the frames that were sent.
        malformed: Incoming messages that were not a frame of a known version, or that the guard refused.
        lost: Messages that could not be sent after the sender's call had returned, incoming large messages that
            could not be fetched, and durable events that the outbox of a hub or a site dropped before they were copied.
        unheard: Messages that were sent to an agent that is not running.
        skipped_repetitions: The total of all ports.
    """

    frames_sent: int = 0
    frames_received: int = 0
    messages_sent: int = 0
    malformed: int = 0
    lost: int = 0
    unheard: int = 0
    skipped_repetitions: int = 0


class FrameSender:
    """Turns batches into frames, and passes them to the transport.

    Args:
        transport: The connection to the broker.
        inbox: The subject on which this node receives replies.
        epoch: Identifies this run of the node; see `Frame`.
        clock_us: Returns the microseconds since 1970.
        guard: Signs frames, if the node has an identity.
        on_malformed: Called with the subject and the error when the guard refuses to sign a frame.

    Attributes:
        loop, thread: Where the node runs.
        calls: The requests that wait for a reply.
        causes: The messages that were sent recently, and their causes.
        gathering: The batches that wait to be sent, by sender and subject.
        gate: Holds the messages that wait for audit records.
        storing: The start time of each write that a durable handler may be waiting for, oldest first.
        crowded: Whether the last loop iteration that sent anything batched requests or replies. The first request or
            reply of the next iteration then joins a batch too, which saves a frame and its signature.
        reply_end: The suffix of a request's reply subject.
    """

    def __init__(
        self,
        transport: Transport,
        *,
        inbox: str,
        epoch: int,
        clock_us: Callable[[], int],
        guard: FrameGuard | None,
        on_malformed: Callable[[str, AgentBusError], None],
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.thread = get_ident()
        self.transport = transport
        self.inbox = inbox
        self.epoch = epoch
        self.clock_us = clock_us
        self.guard = guard
        self.deadlines = DeadlineQueue(self.loop)
        self.calls = CallRegistry(self.deadlines)
        self.counters = BusCounters()
        self.users = UserStatements(guard, asyncio.get_running_loop().time)
        self.causes = CauseHistory(self.users.user)
        self.gathering: dict[tuple[str, str], MessageBatch] = {}
        self.gate = RecordGate()
        self.storing: dict[object, float] = {}
        self.reply_end = REPLY_SUFFIX
        self._on_malformed = on_malformed
        self._sealed_takers: tuple[Callable[[str, Frame], None], ...] = ()
        self._sequence = 1
        self._turn_open = self.crowded = False
        self._crowded_until_s = 0.0
        self._events_sent = 0
        self._steady = SteadyTraffic(self.loop, self._events_published, self.release_events)
        if isinstance(transport, FlushNotifying):
            transport.before_flush(self.release_events)
        self._late = BufferedReplies(
            self.deadlines,
            connected=lambda: self.transport.connected,
            age_us=lambda frame: self.clock_us() - frame.time_us,
            resend=self.send_again,
            lost=self._count_lost,
        )

    async def track_write[T](self, write: Awaitable[T]) -> T:
        """Await a write, and list it in `storing` meanwhile."""
        self.storing[write] = self.loop.time()
        try:
            return await write
        except Closed as error:
            raise unconfirmed_error() from error
        finally:
            del self.storing[write]

    def take_numbers(self, count: int) -> int:
        """Reserve `count` sequence numbers, and return the first."""
        first = self._sequence
        self._sequence = first + count
        return first

    def plain_reply_subject(self, number: int) -> str:
        """Return the reply subject for a request without a frame. Every responder may publish to this subject."""
        return f"{self.inbox}_{number}_1{REPLY_SUFFIX}"

    def hold(self) -> None:
        """Delay all further messages of this loop iteration until its end, so that they share one write."""
        self.begins_turn()

    def gathered(self, lane: MessageBatch) -> None:
        """Schedule a batch that has received its first message.

        The batch is sent at once if this loop iteration has sent nothing yet, and otherwise when the iteration ends.
        The first messages of a continuing burst wait for the end of the iteration too.
        In steady traffic, a batch of events waits for `release_events`.
        """
        steady = self._steady
        in_burst = lane.events and lane.continues_burst(self.loop.time)
        if (lane.events and steady.collecting) or not self.begins_turn() or (self.crowded and lane.calls) or in_burst:
            self._send_earlier(lane)
            self.gathering[lane.source, lane.subject] = lane
        else:
            self.emit(lane)
        if lane.events and not steady.watching:
            steady.watch()

    def yield_to(self, lane: MessageBatch) -> None:
        """Keep the order of messages by sending the batches that must precede `lane`, which is about to be sent."""
        self.release_events()
        self._send_earlier(lane)

    def _send_earlier(self, lane: MessageBatch) -> None:
        earlier = self.gathering.pop((lane.source, lane.subject), None)
        if earlier is not None and earlier is not lane and earlier.payloads:
            self.emit(earlier)

    def release_events(self) -> None:
        """Send the events that were collected in steady traffic, unless `end_turn` is about to send them."""
        if self.gathering and not self._turn_open:
            self.end_turn()

    def _events_published(self) -> int:
        count = self._events_sent
        for lane in self.gathering.values():
            if lane.events:
                count += len(lane.payloads)
        return count

    def end_turn(self) -> None:
        """Send all waiting batches."""
        self._turn_open = self.crowded = False
        if self.gathering:
            dirty, self.gathering = self.gathering, {}
            lanes = joined(dirty.values())
            if len(lanes) > 1:
                self.transport.hold()
            for lane in lanes:
                if len(lane.calls or lane.answers) > 1:
                    self.crowded, self._crowded_until_s = True, self.loop.time() + CROWDED_S
                self.emit(lane)

    def emit(self, lane: MessageBatch, nobody: Callable[[], None] | None = None) -> None:
        """Send a batch. If that fails, its calls fail, and its other messages are counted as lost.

        The batch is one frame, unless it goes to a name that may have several hosts.

        Args:
            nobody: Called if the broker reports that the frame had no subscriber.
        """
        count = len(lane.payloads)
        if lane.events:
            self._events_sent += count
        frames = 1 if count < 2 else lane.plan_frames()
        if frames > 1:
            self.transport.hold()
        for share in (lane,) if frames == 1 else lane.split(frames):
            frame, calls = share.take(self.epoch, self.take_numbers(len(share.payloads)), self.clock_us())
            if frame.causes and self.users.gateways:
                self.users.issue(frame)
            self._send(lane.subject, frame, calls, nobody)

    def begins_turn(self) -> bool:
        """Return whether this loop iteration has sent nothing yet. The caller then sends its message at once."""
        if self._turn_open:
            return False
        if self.gathering:  # events that were collected in earlier iterations
            self.end_turn()
        if self.crowded and self.loop.time() > self._crowded_until_s:
            self.crowded = False
        self._turn_open = True
        self.loop.call_soon(self.end_turn)
        return True

    def send_one(
        self, lane: MessageBatch, payload: bytes, deadline_ms: int, call: RequestCall | None, answer: int = 0
    ) -> None:
        """Like `emit`, for a single request or reply that has no cause.

        Args:
            deadline_ms, call: The deadline and the call of a request.
            answer: For a reply, the sequence number of its request.
        """
        if self.gathering:
            self.yield_to(lane)
        number, subject = self._sequence, lane.subject
        self._sequence = number + 1
        head = (lane.type_name, lane.source, self.epoch, lane.hops, number, self.clock_us())
        calls = () if call is None else (call,)
        if self._sealed_takers or self.gate.blocked or (calls and lane.asking is None):
            deadlines, answers = [deadline_ms] if calls else [], [answer] if answer else []
            frame = Frame(*head, [payload], deadlines, [], answers, asking=lane.asking, declaration=lane.declaration)
            self._send(subject, frame, calls)
            return
        reply = ""
        if call is not None:
            self.calls.add(number, call)
            reply = f"{self.inbox}_{number}_1{self.reply_end}"
        try:
            body = encode_one(head, payload, deadline_ms, answer, lane.asking, lane.declaration)
            self.transport.send(subject, self._on_wire(body, subject, reply, lane.source), reply)
        except (AgentBusError, ValueError, TypeError) as error:
            frame = Frame(*head, [payload], answers=[answer] if answer else (), declaration=lane.declaration)
            self._unsent(subject, error, calls, frame)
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
                if call.future.done():  # the call was abandoned before it was sent
                    call.sequence = number
                    self.calls.leave(call)
                else:
                    self.calls.add(number, call)
        for take in self._sealed_takers:
            take(subject, frame)
        if not self.gate.blocked:
            self._transmit(subject, frame, reply, calls, known)
            return
        send = partial(self._transmit_held, subject, frame, reply, calls, known)

        def fail(error: Exception) -> None:
            if frame.type == FAILURE_TYPE:  # Callers must learn that the audit log has stopped.
                send()
            else:
                self._unsent(subject, error, calls, frame)

        self.gate.hold({*frame.sources} or {frame.source}, send, fail)

    def _transmit_held(self, subject: str, frame: Frame, reply: str, calls: Sequence[RequestCall], known: bool) -> None:
        # A deadline counts from the arrival, so a request that has timed out here would get all its time again.
        if not calls or not all(call.future.done() for call in calls):
            self._transmit(subject, frame, reply, calls, known)

    def _transmit(self, subject: str, frame: Frame, reply: str, calls: Sequence[RequestCall], known: bool) -> None:
        try:
            self.transport.send(subject, self.seal(subject, frame, reply), reply)
        except (AgentBusError, ValueError, TypeError) as raised:
            self._unsent(subject, raised, calls, frame)
            return
        counters = self.counters
        counters.frames_sent += 1
        counters.messages_sent += len(frame.payloads)
        if (calls or frame.answers or self._sealed_takers) and not known:
            self.causes.sent(subject, frame)

    def send_again(self, subject: str, frame: Frame, nobody: Callable[[], None], known: bool) -> None:
        """Send a buffered frame of replies under new numbers. `known` means that the cause history has the frame."""
        frame.sequence = self.take_numbers(len(frame.payloads))
        self._send(subject, frame, (), nobody, known=known)

    def _count_lost(self, frame: Frame) -> None:
        self.counters.lost += len(frame.payloads)

    def _unsent(self, subject: str, raised: Exception, calls: Sequence[RequestCall], frame: Frame) -> None:
        """Handle a failed send. Calls fail, whole replies wait for the reconnect, and the rest is counted as lost."""
        if frame.answers and not frame.parts and isinstance(raised, NotConnected):
            self._late.keep(subject, frame)
            return
        error = raised if isinstance(raised, AgentBusError) else SchemaMismatch(f"the message cannot be sent: {raised}")
        self.counters.lost += len(frame.payloads) - len(calls)
        if isinstance(error, Unauthorized):
            self._on_malformed(subject, error)
        for call in calls:
            call.fail(error)

    def seal(self, subject: str, frame: Frame, reply: str = "", *, durable: bool = False) -> bytes:
        """Return the frame's bytes on the wire. Raises `Unauthorized` if the guard refuses the sender."""
        return self._on_wire(encode_frame(frame), subject, reply, frame.source, durable=durable)

    def seal_event(
        self, lane: MessageBatch, payload: bytes, cause: Cause | str, number: int, stable_id: bytes = b""
    ) -> bytes:
        """Like `seal`, for one durable event. See `encode_event`."""
        return self._on_wire(
            self.encode_event(lane, payload, cause, number, stable_id), lane.subject, "", lane.source, durable=True
        )

    def encode_event(
        self, lane: MessageBatch, payload: bytes, cause: Cause | str, number: int, stable_id: bytes = b""
    ) -> bytes:
        """Return the unsigned frame of one durable event. `lane` provides the type and the sender.

        Await `gate.wait` before you store the frame.
        """
        if cause or stable_id or self._sealed_takers:
            frame = Frame(lane.type_name, lane.source, self.epoch, lane.hops, number, self.clock_us(), [payload])
            if not isinstance(cause, str):
                frame.causes = [(cause, 1)]
                if self.users.gateways:
                    self.users.issue(frame)
            if trace := cause if isinstance(cause, str) else cause.trace:
                frame.traces = [trace]
            frame.stable_id = stable_id
            frame.declaration = lane.declaration
            for take in self._sealed_takers:
                take(lane.subject, frame)
            self.causes.sent(lane.subject, frame)
            return encode_frame(frame)
        head = (lane.type_name, lane.source, self.epoch, lane.hops, number, self.clock_us())
        self.causes.sent_event(lane.subject, head)
        return encode_one(head, payload, 0, 0, None, lane.declaration)

    def _on_wire(self, body: bytes, subject: str, reply: str, source: str, *, durable: bool = False) -> bytes:
        if self.guard is None:
            return PLAIN + body
        return SEALED + self.guard.seal(
            body, subject=subject, reply=reply, source=source, epoch=self.epoch, durable=durable
        )

    @property
    def observed(self) -> bool:
        """Whether a callback of `hand_sealed_to` is registered."""
        return bool(self._sealed_takers)

    def hand_sealed_to(self, take: Callable[[str, Frame], None]) -> Callable[[], None]:
        """Call `take` with the subject and each complete frame just before the frame is sent.

        `take` must not block, raise or change the frame. The returned function removes the callback.
        """
        self._sealed_takers += (take,)

        def end() -> None:
            self._sealed_takers = tuple(taker for taker in self._sealed_takers if taker is not take)

        return end


def unconfirmed_error() -> Closed:
    """Return the error of a durable event that the end of its node has interrupted."""
    return Closed(
        "the node has stopped before the broker confirmed the event, which may or may not have been stored. Await "
        "each publish before you stop the node. Only an event with id= can safely be published again."
    )

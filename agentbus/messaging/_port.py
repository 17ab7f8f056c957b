"""A port: sends the messages of one agent, or of the node itself.

`post` and `reply` are plain functions that only collect messages. Operations that may have to wait are coroutines with
a deadline.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from math import inf
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, runtime_checkable

from google.protobuf.message import EncodeError, Message

from .._subjects import check_name, check_topic
from ..errors import (
    AgentBusError,
    DeadlineExceeded,
    HandlerFailed,
    HopLimitExceeded,
    NotConnected,
    PayloadTooLarge,
    Refused,
    SchemaMismatch,
    StorageFailed,
    TooFewReplies,
)
from ..transports._interface import Gathering, Stored
from ._backpressure import SendWindow
from ._batching import MessageBatch
from ._bus import Bus
from ._call_registry import LOOK_S, GatherCall, Replies, RequestCall, parse_reply
from ._default_package import warn_of_default_package
from ._gather_call import NamedCall
from ._inbound_message import ANSWER
from ._serialization import (
    FAILURE_TYPE,
    MAX_DEADLINE_MS,
    Cause,
    MessageId,
    RequestOptions,
    cause_bytes,
    full_name,
    serialize,
    to_failure,
)

if TYPE_CHECKING:
    from ._durable_publisher import DurableEventWriter

R = TypeVar("R", bound=Message)
K = TypeVar("K")
V = TypeVar("V")

MAX_LANES = 1024
"""Lanes a port keeps; more subjects than that are forgotten and made again."""
_NONE: Any = MappingProxyType[Any, Any]({})
"""The lanes of all ports that have sent nothing."""
QUEUE_S = 300.0
"""The longest time that a request without a deadline of its own may wait in its receiver's queue, seconds."""
TIMED = RequestOptions()
"""A request whose deadline counts from its sending."""
PATIENT = RequestOptions(queue_ms=int(QUEUE_S * 1000))
"""A request whose time in a queue does not count."""


@runtime_checkable
class RefusableTransport(Protocol):
    """A transport whose broker may refuse permissions."""

    @property
    def refusal(self) -> AgentBusError | None:
        """Why there is no link, when trying again does not help; None otherwise."""
        ...


_CALLS = "*"
"""All that bid, in place of an agent's name."""
LaneKey = type[Message] | tuple[type[Message], str] | tuple[type[Message], str, int]
"""The type of an event, with its topic if it has one, and with its topic and hops if it has hops."""


def _with_room(lanes: dict[K, V]) -> dict[K, V]:
    """Those lanes, without any if there is no room for one more."""
    if lanes is _NONE:
        return {}
    if len(lanes) >= MAX_LANES:
        lanes.clear()
    return lanes


class RequestRoute(Generic[R]):
    """The route of a port's requests of one type to one receiver: made once, used for each.

    Attributes:
        lane: collects them.
        alone: whether each travels in its own frame.
        reply, reply_name: the type of the answers.
        what: the text for errors.
        to: the agent that is asked; empty for any.
    """

    __slots__ = ("alone", "lane", "reply", "reply_name", "to", "what")

    def __init__(
        self, lane: MessageBatch, alone: bool, reply: type[R], reply_name: str, what: str, to: str = ""
    ) -> None:
        self.lane = lane
        self.alone = alone
        self.reply = reply
        self.reply_name = reply_name
        self.what = what
        self.to = to


class Port:
    """One sender on the bus.

    Args:
        bus: the node's.
        source: the sender's name.
        ensure_streams: makes the realm's streams of durable events unless they are there.

    Attributes:
        events: the lanes of the events that were published last.
        writers: store durable events.
    """

    __slots__ = (
        "_answers",
        "_durables",
        "_ensure_streams",
        "_lanes",
        "_pacers",
        "_streams_there",
        "bus",
        "events",
        "routes",
        "source",
        "writers",
    )

    def __init__(self, bus: Bus, source: str, ensure_streams: Callable[[], Awaitable[None]]) -> None:
        self.bus = bus
        self._ensure_streams = ensure_streams
        self._streams_there = False
        self.source = check_name(source)
        self.events: dict[LaneKey, MessageBatch] = _NONE
        self._durables: dict[LaneKey, MessageBatch] = _NONE
        self.writers: dict[tuple[type[Message], str], DurableEventWriter] = _NONE
        self._answers: dict[tuple[str, type[Message], int], MessageBatch] = _NONE
        self._lanes: dict[tuple[str, str, int], MessageBatch] = _NONE
        self._pacers: dict[str, SendWindow] | None = None
        self.routes: dict[
            tuple[type[Message], type[Message], str | None, int, RequestOptions], RequestRoute[Message]
        ] = _NONE

    def named(self, source: str) -> Port:
        """A port of the same node for another sender."""
        return Port(self.bus, source, self._ensure_streams)

    # -- events ----------------------------------------------------------------------------------------------------

    def post(self, message: Message, topic: str, hops: int, cause: Cause | str) -> bool:
        """Publishes an event. Returns whether the connection is congested: then await `writable`.

        Raises:
            NotConnected, PayloadTooLarge, HopLimitExceeded, SubjectError; Unauthorized: its node's identity does not
                cover it.
        """
        kind = type(message)
        key = (kind, topic, hops) if hops else (kind, topic) if topic else kind
        lane = self.events.get(key) or self._event_lane(key, message, topic, hops)
        try:
            encode = lane.encode
            payload = encode(message)
        except (EncodeError, TypeError):
            payload = serialize(message)  # which says what is wrong
        return not lane.add(payload, cause) and self._begin(lane, payload, cause)

    def _event_lane(self, key: LaneKey, message: Message, topic: str, hops: int) -> MessageBatch:
        name = full_name(message)
        serialize(message)  # says so if it is no message
        lane = self.lane(self.bus.subjects.event(name, topic), name, hops)
        lane.encode = type(message).SerializeToString
        self.events = _with_room(self.events)
        self.events[key] = lane
        return lane

    def put(self, subject: str, message: Message, hops: int, cause: Cause | str) -> bool:
        """Sends a message that wants no answer to any subject of the realm; otherwise like `post`."""
        lane, payload = self.lane(subject, full_name(message), hops), serialize(message)
        return not lane.add(payload, cause) and self._begin(lane, payload, cause)

    def put_alone(self, subject: str, message: Message, hops: int, cause: Cause | str) -> None:
        """Like `put`, in a frame of its own, so that a queue group shares message by message."""
        lane = self._new_lane(subject, full_name(message), hops)
        payload = serialize(message)
        self._check(lane, payload, cause)
        lane.put(payload, cause)
        self.bus.yield_to(lane)
        self.bus.emit(lane)

    def notify(self, subject: str, message: Message, nobody: Callable[[], None]) -> None:
        """Sends a message that wants no answer, in a frame of its own. Calls `nobody` if the broker says that nobody
        has got it."""
        lane = self._new_lane(subject, full_name(message), 0)
        payload = serialize(message)
        self._check(lane, payload)
        lane.put(payload)
        self.bus.yield_to(lane)
        self.bus.emit(lane, nobody)

    def put_to(self, agent: str, message: Message, hops: int, cause: Cause | str) -> tuple[bool, SendWindow | None]:
        """Sends a message that wants no answer to an agent; otherwise like `post`. Also returns a `SendWindow` if much is on
        its way there: then await `SendWindow.keep_pace`."""
        congested = self.put(self.bus.subjects.agent(agent, full_name(message)), message, hops, cause)
        if self._pacers is None or len(self._pacers) >= MAX_LANES:
            self._pacers = {}
        pacer = self._pacers.get(agent)
        if pacer is None:
            pacer = self._pacers[agent] = SendWindow(self, agent)
        return congested, pacer if pacer.sent(message.ByteSize()) else None

    async def put_large(self, subject: str, message: Message, hops: int, cause: Cause | str) -> bool:
        """Sends a message that is larger than the broker takes, and wants no answer; otherwise like `put`.

        Raises:
            PayloadTooLarge: it is more than a message may have. ContentFailed: it can't be kept for its receivers.
            And what `put` raises.
        """
        name, payload = full_name(message), serialize(message)
        if self.bus.departures is None:
            self._check(self._new_lane(subject, name, hops), payload, cause)  # which raises
            return self.put(subject, message, hops, cause)
        return await self.bus.departures.put(self, subject, name, payload, hops, cause)

    def _begin(self, lane: MessageBatch, payload: bytes, cause: Cause | str) -> bool:
        """Puts the first message into a frame. The connection is checked only here: it can't change within a turn
        of the event loop."""
        bus = self.bus
        self._check(lane, payload, cause)
        if lane.payloads:
            bus.emit(lane)
        lane.put(payload, cause)
        lane.thread = bus.thread
        bus.gathered(lane)
        return bus.transport.congested

    def durable_lane(self, message: Message, topic: str, hops: int) -> MessageBatch:
        """What `store_in` takes for durable events of that type and topic; kept. Raises `SubjectError`."""
        try:
            lane = self._durables.get((message.__class__, topic, hops))
        except TypeError:  # a topic without a hash, such as a list, is allowed if it is empty
            return self.durable_lane(message, check_topic(topic) or "", hops)
        if lane is None:
            name = full_name(message)
            lane = self.lane(self.bus.subjects.durable(name, topic), name, hops)
            self._durables = _with_room(self._durables)
            self._durables[message.__class__, topic, hops] = lane
        return lane

    def keep_writer(self, message: Message, topic: str) -> None:
        """Keeps a writer for further events of that type and topic. One was stored, so their stream is known."""
        from ._durable_publisher import DurableEventWriter  # most nodes have no durable events

        lane, transport, together = self.durable_lane(message, topic, 0), self.bus.transport, None
        if self.bus.guard is None and isinstance(transport, Gathering):
            together = transport.together(lane.subject)
        self.writers = _with_room(self.writers)
        self.writers[type(message), topic or ""] = DurableEventWriter(self.bus, lane, type(message), together)

    async def store(self, subject: str, message: Message, hops: int, cause: Cause | str, timeout_s: float) -> Stored:
        """Publishes a durable event to a subject; see `store_in`."""
        return await self.store_in(self.lane(subject, full_name(message), hops), message, cause, timeout_s)

    async def store_in(self, lane: MessageBatch, message: Message, cause: Cause | str, timeout_s: float) -> Stored:
        """Publishes a durable event, alone in its frame; returns when the stream has it. `lane`: says whose it is.

        Raises:
            StorageFailed, NotConnected, PayloadTooLarge, HopLimitExceeded.
        """
        bus, subject = self.bus, lane.subject
        payload = serialize(message)
        self._check(lane, payload, cause, live=False)
        if not self._streams_there:
            timeout_s = await self._make_streams(subject, timeout_s)
        number = bus.take_numbers(1)
        body = bus.seal_event(lane, payload, cause, number)
        identity = f"{self.source}:{bus.epoch}:{number}"  # its `MessageId`
        # Only an acknowledgement of its own, which headers get, tells that another message has a signed one's id.
        stored = await bus.transport.store(
            subject, body, message_id=identity, headers=None if bus.guard is None else {}, timeout_s=timeout_s
        )
        if stored.duplicate and bus.guard is not None:
            await self._check_stored(subject, body, stored)
        return stored

    async def _make_streams(self, subject: str, timeout_s: float) -> float:
        """Makes the realm's streams unless they are there. Returns how much of the time is left."""
        until_s = self.bus.loop.time() + timeout_s
        try:
            async with asyncio.timeout(timeout_s):
                await self._ensure_streams()
        except TimeoutError:
            text = f"{subject}: the realm's streams did not answer within {timeout_s:g} s"
            raise StorageFailed(f"{text}: is jetstream enabled on the server, and are most servers up?") from None
        self._streams_there = True
        return max(0.0, until_s - self.bus.loop.time())

    async def store_large(
        self, subject: str, message: Message, hops: int, cause: Cause | str, timeout_s: float
    ) -> Stored:
        """Publishes a durable event that is larger than the broker takes; otherwise like `store`. Returns when the
        realm's streams have all of it.

        Raises:
            PayloadTooLarge: it is more than a message may have. StorageFull: there is no room for it.
            And what `store` raises.
        """
        if self.bus.departures is None:
            return await self.store(subject, message, hops, cause, timeout_s)  # which raises
        await self._ensure_streams()
        warn_of_default_package(self.bus.transport, full_name(message))
        large = await self.bus.departures.keep(full_name(message), serialize(message), timeout_s)
        return await self.store(subject, large, hops, cause, timeout_s)

    async def _check_stored(self, subject: str, body: bytes, stored: Stored) -> None:
        """Raises `StorageFailed` if a stored message that has our id is not ours."""
        kept = await self.bus.transport.after(stored.stream, subject, stored.sequence - 1)
        if kept is None or (kept.sequence, kept.body) != (stored.sequence, body):
            raise StorageFailed(f"{subject}: another message is stored under this one's id: publish it again")

    # -- requests --------------------------------------------------------------------------------------------------

    def route(
        self,
        subject: str,
        message: Message,
        reply: type[R],
        hops: int,
        *,
        alone: bool,
        to: str = "",
        asking: RequestOptions | None = TIMED,
    ) -> RequestRoute[R]:
        """The route of requests of a type.

        Args:
            alone: whether each travels in its own frame, as queue groups need it.
            to: the agent whose answers count; empty for any.
            asking: what this node understands beside one whole answer; None: nothing.
        """
        name = full_name(message)
        lane = self.lane(f"{subject}?{asking}", name, hops, subject, asking=asking)
        warn_of_default_package(self.bus.transport, full_name(reply))
        return RequestRoute(lane, alone, reply, full_name(reply), f"{name} to {subject!r}", to)

    def route_to(
        self, message: Message, reply: type[Message], to: str | None, hops: int, asking: RequestOptions = TIMED
    ) -> RequestRoute[Message]:
        """Where requests to an agent go, or for None to any that answers them; kept."""
        route = self.routes.get((message.__class__, reply, to, hops, asking))
        if route is None:
            subjects, name = self.bus.subjects, full_name(message)
            where = subjects.any(name) if to is None else subjects.agent(to, name)
            route = self.route(where, message, reply, hops, alone=to is None, to=to or "", asking=asking)
            self._keep_route(message, to, asking, route)
        return route

    def route_of_calls(self, job: Message, call: Message, reply: type[Message], hops: int) -> RequestRoute[Message]:
        """Where calls for proposals for a type of job go; kept."""
        route = self.routes.get((job.__class__, reply, _CALLS, hops, TIMED))
        if route is None:
            warn_of_default_package(self.bus.transport, full_name(job))
            subject = self.bus.subjects.call(full_name(job))
            route = self.route(subject, call, reply, hops, alone=False, asking=None)  # a bid is made at once
            self._keep_route(job, _CALLS, TIMED, route)
        return route

    def _keep_route(
        self, message: Message, to: str | None, asking: RequestOptions, route: RequestRoute[Message]
    ) -> None:
        self.routes = _with_room(self.routes)
        self.routes[message.__class__, route.reply, to, route.lane.hops, asking] = route

    async def request(
        self, route: RequestRoute[R], message: Message, timeout_s: float, cause: Cause | str, *, queue_s: float = 0.0
    ) -> R:
        """Asks one agent and returns its answer. If the caller is cancelled, the agent's handler is, too.

        Args:
            queue_s: for a route that is `PATIENT`: how long the request may wait in a queue beside `timeout_s`.

        Raises:
            NoResponders, DeadlineExceeded, Busy, Refused, HandlerFailed, SchemaMismatch, PayloadTooLarge,
            NotConnected, HopLimitExceeded, Closed.
        """
        bus = self.bus
        if timeout_s <= 0:
            raise DeadlineExceeded(f"{route.what}: the caller's deadline has passed")
        loop = bus.loop
        until_s = loop.time() + timeout_s
        call = RequestCall(
            loop.create_future(), route.what, timeout_s, route.to, self, until_s + queue_s if queue_s else 0.0
        )
        if timeout_s > 2 * LOOK_S:
            call.due_s = until_s  # noted at the next look
        else:
            call.bucket = bus.deadlines.add(call, until_s)
        try:
            self.ask(route, message, call, timeout_s, cause)
            type_name, payload = await call.future
        except asyncio.CancelledError:
            bus.lookout.leave(call)
            raise
        except (DeadlineExceeded, HandlerFailed, Refused) as error:  # others are shared by calls, or say all
            if isinstance(error, DeadlineExceeded):
                bus.lookout.leave(call)
            if call.sequence >= 0:
                asked = MessageId(self.source, bus.epoch, call.sequence)
                error.add_note(f"to see why: {bus.subjects.command(f'why {asked}')}")
            raise
        finally:
            call.bucket.pop(call, None)
            bus.calls.pop(call.sequence, None)
            if call.responders is not None:
                bus.lookout.forget(call)
        return parse_reply(route.reply, route.reply_name, type_name, payload)

    async def request_plain(self, subject: str, message: Message, reply: type[R], timeout_s: float) -> R:
        """Like `request`, in plain protobuf, to an agent that knows nothing of frames."""
        bus = self.bus
        call = RequestCall(bus.loop.create_future(), f"{full_name(message)} to {subject!r}", timeout_s)
        call.plain = True
        bucket = bus.deadlines.add(call, bus.loop.time() + timeout_s)
        try:
            sequence = bus.take_numbers(1)
            bus.calls.add(sequence, call)
            bus.transport.send(subject, serialize(message), f"{bus.inbox}_{sequence}_1", {ANSWER: "whole"})
            type_name, payload = await call.future
        finally:
            bucket.pop(call, None)
            bus.calls.remove(call)
        return parse_reply(reply, full_name(reply), type_name, payload)

    async def gather(
        self,
        routes: Sequence[RequestRoute[R]] | RequestRoute[R],
        message: Message,
        timeout_s: float,
        cause: Cause | str,
        *,
        at_least: int,
        at_most: int | None,
        queue_s: float = 0.0,
    ) -> Replies[R]:
        """Asks all agents, and returns the answers in the order of their arrival. If the caller is cancelled, the
        agents' handlers are, too.

        Args:
            routes: one to all agents, or one to each named agent.
            queue_s: as for `request`.

        Raises:
            TooFewReplies: fewer than `at_least`; the answers that came are in the error.
            NotConnected, PayloadTooLarge, HopLimitExceeded, Closed.
        """
        bus = self.bus
        named: Sequence[RequestRoute[R]] = () if isinstance(routes, RequestRoute) else routes
        route = routes if isinstance(routes, RequestRoute) else routes[0]
        call = GatherCall(
            bus.loop.create_future(),
            route.what,
            timeout_s,
            lambda kind, body: parse_reply(route.reply, route.reply_name, kind, body),
            at_most,
            [each.to for each in named],
        )
        until_s = bus.loop.time() + timeout_s
        call.begin(bus.deadlines, until_s)
        calls = [NamedCall(call, each.what, each.to) for each in named] or [call]
        call.calls = calls
        for each in (call, *calls):
            each.port = self
            each.ends_s = until_s + queue_s if queue_s else 0.0
        try:
            if at_most != 0 and timeout_s > 0:
                for each, way in zip(calls, named or (route,), strict=True):
                    self.ask(way, message, each, timeout_s, cause)
                await call.future
            if call.gave_up:  # else the others may finish
                for each in calls:
                    bus.lookout.leave(each)
        except BaseException:
            for each in calls:
                bus.lookout.leave(each)
            raise
        finally:
            call.end()
            for each in calls:
                bus.calls.remove(each)
        if len(call.replies) < at_least:
            failed = f"; {len(call.replies.failures)} failed" if call.replies.failures else ""
            raise TooFewReplies(
                f"{route.what}: {len(call.replies)} of at least {at_least} answered within {timeout_s:g} s{failed}",
                replies=call.replies,
                failures=call.replies.failures,
            )
        return call.replies

    def ask(
        self, route: RequestRoute[R], message: Message, call: RequestCall, timeout_s: float, cause: Cause | str
    ) -> None:
        """Sends a request, without a deadline if `timeout_s` is infinite. The call gets its answers until it is removed
        from the calls of the bus.

        Raises:
            NotConnected, PayloadTooLarge, HopLimitExceeded, SchemaMismatch.
        """
        lane = route.lane
        payload = serialize(message)
        limit_ms = min(MAX_DEADLINE_MS, int(timeout_s * 1000) or 1) if timeout_s < inf else 0
        if timeout_s > 2 * LOOK_S and not self.bus.calls.looks:
            self.bus.calls.look_soon()
        try:
            if not cause:
                if lane.payloads and lane.add_request(payload, limit_ms, call):
                    return
                if route.alone or (not lane.payloads and self.bus.begins_turn()):
                    self._check(lane, payload)
                    self.bus.send_one(lane, payload, limit_ms, call)
                    return
            if not lane.payloads:
                self._check(lane, payload, cause)
            elif not lane.fits(payload, cause):
                self._check(lane, payload, cause)
                self.bus.emit(lane)
        except PayloadTooLarge:
            if self.bus.departures is None:
                raise
            self.bus.departures.ask(self, route, payload, call, timeout_s, cause)
            return
        first = lane.ask(payload, cause, limit_ms, call)
        if route.alone:
            self.bus.yield_to(lane)
            self.bus.emit(lane)
        elif first:
            self.bus.gathered(lane)

    # -- answers ---------------------------------------------------------------------------------------------------

    def reply(self, inbox: str, sequence: int, message: Message, hops: int) -> None:
        """Answers request number `sequence` of the node whose inbox that is. A reply that can't be sent is counted."""
        lane = self._answers.get((inbox, message.__class__, hops)) or self._answer_lane(inbox, message, hops)
        try:
            payload = serialize(message)
        except SchemaMismatch as error:
            self.reply_error(inbox, sequence, error, hops)
            return
        if lane.payloads and lane.add_answer(payload, sequence):
            return
        if len(payload) + lane.overhead > self.bus.transport.max_payload:
            if self.bus.departures is not None:
                self.bus.departures.reply(self, inbox, sequence, lane.type_name, payload, hops)
                return
            too_large = PayloadTooLarge(
                f"the reply, a {lane.type_name} of {len(payload)} bytes, is more than the broker takes "
                f"({self.bus.transport.max_payload}): send it in parts"
            )
            self.reply_error(inbox, sequence, too_large, hops)
        elif not lane.payloads and self.bus.begins_turn():
            self.bus.send_one(lane, payload, 0, None, sequence)
        else:
            self._begin_answers(lane, payload, sequence)

    def _begin_answers(self, lane: MessageBatch, payload: bytes, sequence: int) -> None:
        """Puts the first answer into a frame."""
        if lane.payloads:
            self.bus.emit(lane)
        lane.answer(payload, sequence)
        self.bus.gathered(lane)

    def parts_lane(self, inbox: str, type_name: str, hops: int) -> MessageBatch:
        """Collects parts of answers to one node."""
        return self.lane(f"{inbox}#", type_name, hops, inbox, node=self.bus.node)

    def say(self, lane: MessageBatch, payload: bytes, sequence: int, number: int) -> None:
        """Sends part `number` of the answer to request `sequence`, or its end as number 0. Raises `PayloadTooLarge`."""
        if len(payload) > lane.limit and len(payload) + lane.overhead > self.bus.transport.max_payload:
            raise PayloadTooLarge(
                f"part {number}, a {lane.type_name} of {len(payload)} bytes, is more than the broker takes "
                f"({self.bus.transport.max_payload}): send smaller parts"
            )
        if lane.add_part(payload, sequence, number):
            return
        if lane.payloads:
            self.bus.emit(lane)
        lane.begin_part(payload, sequence, number)
        self.bus.gathered(lane)

    def _answer_lane(self, inbox: str, message: Message, hops: int) -> MessageBatch:
        self._answers = _with_room(self._answers)
        lane = self._answers[inbox, message.__class__, hops] = self.lane(inbox, full_name(message), hops)
        return lane

    def reply_error(self, inbox: str, sequence: int, error: BaseException, hops: int) -> None:
        """Answers with an error; its text is cut to the size that the broker takes."""
        lane = self.lane(inbox, FAILURE_TYPE, hops)
        room = self.bus.transport.max_payload - lane.overhead
        payload = to_failure(error, room).SerializeToString()
        if not lane.add_answer(payload, sequence):
            self._begin_answers(lane, payload, sequence)

    # -- lanes -----------------------------------------------------------------------------------------------------

    def lane(
        self,
        key: str,
        type_name: str,
        hops: int,
        subject: str = "",
        *,
        asking: RequestOptions | None = None,
        node: str = "",
    ) -> MessageBatch:
        """The lane to a subject; `key` tells lanes of one subject apart: those that carry calls from the others."""
        lane = self._lanes.get((key, type_name, hops))
        if lane is None:
            lane = self._new_lane(subject or key, type_name, hops, asking, node)
            self._lanes = _with_room(self._lanes)
            self._lanes[key, type_name, hops] = lane
        return lane

    def _new_lane(
        self, subject: str, type_name: str, hops: int, asking: RequestOptions | None = None, node: str = ""
    ) -> MessageBatch:
        warn_of_default_package(self.bus.transport, type_name)
        guard = self.bus.guard
        sealing = guard.overhead if guard else 0
        max_payload = self.bus.transport.max_payload
        return MessageBatch(subject, type_name, self.source, hops, max_payload, sealing, asking=asking, node=node)

    def _check(self, lane: MessageBatch, payload: bytes, cause: Cause | str = "", *, live: bool = True) -> None:
        transport = self.bus.transport
        if live and not transport.connected:
            if self.bus.closed:
                raise NotConnected(f"the node of {self.source!r} was stopped: make and start a new one")
            if isinstance(transport, RefusableTransport) and (refusal := transport.refusal) is not None:
                raise refusal
            raise NotConnected(f"no link to {transport.url}: try again when the node is connected")
        if self.bus.guard is not None:
            self.bus.guard.vouch(self.source)
        if lane.hops > self.bus.max_hops:
            raise HopLimitExceeded(
                f"{lane.type_name}: {lane.hops} messages caused one another, the limit is {self.bus.max_hops}: "
                "look for agents that answer each other for ever, or raise max_hops"
            )
        if len(payload) + lane.overhead + (cause_bytes(cause) if cause else 0) > transport.max_payload:
            raise PayloadTooLarge(
                f"{lane.type_name} of {len(payload)} bytes is more than the broker takes ({transport.max_payload}, "
                f"of which {lane.overhead} go to the frame): send it in parts, or raise the broker's max_payload"
            )

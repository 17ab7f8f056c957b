"""Writes the streaming reply of an `@rpc` generator. There is one writer class for each kind of requester.

* Agents and nodes that call `stream` grant credit and receive the chunks in frames, so a slow reader slows down the
  writer.
* Plain NATS clients grant no credit. They receive each chunk as a message, at most `PLAIN_PER_S` per second.
* Other requesters receive one reply if the `@rpc` has `join`, and otherwise an error.

For both credit and rate, a chunk costs 1, plus 1 for each 4 KiB.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from inspect import isawaitable
from typing import Any, NamedTuple

from google.protobuf.message import Message

from ..._support._failure_classification import classify
from ..._support._message_limits import MAX_MESSAGE_BYTES
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import RpcSpec
from ...agents._handler_context import Context
from ...agents._middleware import BEGUN, Handler
from ...declared._codec import declaration_of
from ...errors import DeadlineExceeded, HandlerFailed, PayloadTooLarge, SchemaMismatch
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import LastPart, full_name, serialize
from ...messaging._ports._reply_stream_reader import cost
from ...messaging._requests._accepted_request_tracking import BEAT_S, HandlerTask
from .._behaviors._behavior_worker import SLICE_S, answer
from ._async_generator_cancellation import drive
from ._stall_timers import UnreadTimer

PLAIN_PER_S = 1000.0
"""The cost per second that may be sent to a plain NATS client."""
PLAIN_BURST = 64
"""The cost that may be sent to a plain NATS client in one burst."""
JOINED = 65536
"""The largest number of chunks in a joined reply. It also ends an endless stream of empty chunks."""
MAX_UNWANTED_CHUNKS = 4096
"""The number of chunks after which a generator is stopped if nobody wants its reply."""
LOOK = 16
"""The number of chunks between two checks of the clock."""


class StreamedResult(NamedTuple):
    """The return value of a handler that has streamed its reply. It holds the number of chunks."""

    parts: int


class ReplyStreamWriter(ABC):
    """Runs the generator of one request, and sends its chunks to the requester.

    Args:
        host: the running agent.
        spec: the behavior.
        inbound, index: the request's frame and its index in the frame.
        handling: the task in which the handler runs.

    Attributes:
        parts: the number of chunks so far.
    """

    def __init__(self, host: AgentView, spec: RpcSpec, inbound: Inbound, index: int, handling: HandlerTask) -> None:
        self.host = host
        self.spec = spec
        self.inbound = inbound
        self.index = index
        self.handling = handling
        self.parts: int = 0
        self._failed: BaseException | None = None
        self._over = False

    async def give(self, parts: AsyncIterator[Message]) -> Message | StreamedResult:
        """Sends all chunks of the generator, and raises any exception that the generator raises.

        If a middleware retries the handler after the first chunk, the same exception is raised again.
        """
        if self._failed is not None and self.parts:
            raise self._failed
        try:
            await drive(parts, self._say_all)
        except BaseException as error:
            self._failed = error
            if self.parts and classify(error).from_agentbus:
                vars(error)[BEGUN] = True
            raise
        return StreamedResult(self.parts)

    async def _say_all(self, parts: AsyncIterator[Message]) -> None:
        time = self.host.port.bus.loop.time
        turn, number = time(), 0
        async for part in parts:
            self.check(part)
            await self._say(part)
            number += 1
            if not number % LOOK and time() - turn > SLICE_S:
                await asyncio.sleep(0)
                turn = time()
            self._go_on()

    def _go_on(self) -> None:
        """Raises `CancelledError` if the handler was cancelled, even if the generator has swallowed the
        cancellation.
        """
        if self.handling.rang:
            raise asyncio.CancelledError

    @abstractmethod
    async def _say(self, part: Message) -> None:
        """Sends one chunk."""

    def check(self, part: object) -> None:
        """Raises `TypeError` for a chunk of the wrong type."""
        kind = self.spec.reply
        if not isinstance(part, kind):
            what = "nothing" if part is None else f"a {type(part).__name__}"
            name = self.spec.name
            raise TypeError(f"{name} yielded {what}, not a {full_name(kind)}: write `yield {kind.__name__}(...)`")

    @property
    def has_sent_chunks(self) -> bool:
        """Whether the requester has been sent any chunks."""
        return self.parts > 0

    def close(self) -> None:
        """Called when the handler has ended."""
        self._over = True

    def end(self) -> None:
        """Sends the end of the stream, at most once."""
        if not self._over:
            self._over = True
            self._end()

    @abstractmethod
    def _end(self) -> None: ...

    def credit(self, until: int) -> None:
        """Allows chunks up to a total cost of `until`. Only `FramedStreamWriter` uses credit."""
        del until


class FramedStreamWriter(ReplyStreamWriter):
    """Streams to an agent or a node, with credit-based flow control."""

    def __init__(self, host: AgentView, spec: RpcSpec, inbound: Inbound, index: int, handling: HandlerTask) -> None:
        super().__init__(host, spec, inbound, index, handling)
        frame = inbound.frame
        self._lane = host.port.parts_lane(
            inbound.inbox, full_name(spec.reply), frame.hops + 1, declaration_of(spec.reply)
        )
        self._sequence = frame.sequence + index
        self._until = frame.asking.window if frame.asking is not None else 0
        self._used = 0
        self._room: asyncio.Future[None] | None = None
        self._unread: UnreadTimer | None = None

    async def _say_all(self, parts: AsyncIterator[Message]) -> None:
        port, lane, sequence, kind = self.host.port, self._lane, self._sequence, self.spec.reply
        time, add, say = port.bus.loop.time, lane.add_part, port.say
        turn = time()
        async for part in parts:
            if not isinstance(part, kind):
                self.check(part)
            payload = serialize(part)
            number = self.parts + 1
            if not add(payload, sequence, number):
                try:
                    say(lane, payload, sequence, number)
                except PayloadTooLarge:
                    await self._say_large(payload, number)
            self.parts = number
            self._used += 1 + (len(payload) >> 12)  # inlines `cost` for speed
            if self._used >= self._until:
                await self._credited()
                turn = time()
            elif not number % LOOK and time() - turn > SLICE_S:
                await asyncio.sleep(0)
                turn = time()
            if self.handling.rang:
                self._go_on()

    async def _say(self, part: Message) -> None:
        raise NotImplementedError  # never called, because this class overrides `_say_all`

    async def _say_large(self, payload: bytes, number: int) -> None:
        """Sends a chunk that exceeds the broker's size limit."""
        port, hops = self.host.port, self._lane.hops
        if port.bus.departures is None:
            raise PayloadTooLarge(f"part {number} of {len(payload)} bytes exceeds the broker's size limit")
        try:
            large = await port.bus.departures.pack(
                self._lane.type_name, payload, self._lane.subject, self._lane.declaration
            )
        except asyncio.CancelledError:
            # The generator may continue after a timeout of its own. Then the chunk must not be missing.
            if self.host.running and not self.handling.rang:
                await self._say_large(payload, number)
                self.parts = number
                self._used += cost(payload)
            raise
        lane = port.parts_lane(self._lane.subject, full_name(large), hops)
        port.say(lane, serialize(large), self._sequence, number)

    async def _credited(self) -> None:
        if self._unread is None and not self.spec.durable:
            self._unread = UnreadTimer(self.host, self.spec, self.inbound.frame.source, self._end_unread)
        while self._used >= self._until:
            self._go_on()
            if self._unread is not None:
                self._unread.blocked()
            self._room = self.host.port.bus.loop.create_future()
            await self._room

    def credit(self, until: int) -> None:
        if until <= self._until:
            return
        self._until = until
        if self._unread is not None:
            self._unread.progressed()
        if self._room is not None and not self._room.done():
            self._room.set_result(None)

    def close(self) -> None:
        super().close()
        if self._unread is not None:
            self._unread.close()

    def _end_unread(self) -> None:
        """Cancels the generator. If the reader ever continues, it gets an error after the chunks that it has."""
        text = (
            f"{self.host.name}.{self.spec.name} ended its reply, because the reader took nothing for "
            f"{self.spec.unread_s:g} s. Ask again if the request is safe to run twice, or raise `unread_s` of the @rpc."
        )
        self._over = True
        answer(self.host, self.inbound, self.index, DeadlineExceeded(text))
        self.handling.stop()

    def _end(self) -> None:
        self.host.port.say(self._lane, LastPart(parts=self.parts).SerializeToString(), self._sequence, 0)


class PlainStreamWriter(ReplyStreamWriter):
    """Streams to a plain NATS client at a limited rate. The handler is cancelled when the broker reports that the
    client is gone.
    """

    def __init__(self, host: AgentView, spec: RpcSpec, inbound: Inbound, index: int, handling: HandlerTask) -> None:
        super().__init__(host, spec, inbound, index, handling)
        self._due_s = float("-inf")
        self._watch = host.port.bus.foreign.watch_for(self._left)

    async def _say(self, part: Message) -> None:
        bus = self.host.port.bus
        payload = serialize(part)
        self.parts += 1
        self._send(part, self.parts)
        now = bus.loop.time()
        self._due_s = max(self._due_s, now - PLAIN_BURST / PLAIN_PER_S) + cost(payload) / PLAIN_PER_S
        await asyncio.sleep(max(0.0, self._due_s - now))

    def _send(self, part: Message | None, number: int) -> None:
        inbound, foreign = self.inbound, self.host.port.bus.foreign
        if not foreign.answer_part(inbound.reply, part, number, self._watch, json=inbound.foreign == "json"):
            self._left()

    def close(self) -> None:
        super().close()
        self.host.port.bus.foreign.listeners.pop(self._watch, None)

    def _left(self) -> None:
        """Handles the loss of the client. The report may arrive when the task has moved on to another request."""
        if self.handling.speech is self:
            self.handling.stop()

    def _end(self) -> None:
        self._send(None, self.parts)


class JoiningStreamWriter(ReplyStreamWriter):
    """Collects the chunks, and joins them into one reply for a requester that does not stream.

    Attributes:
        joined: the reply that replaces the joined chunks, if the middleware of a durable turn has returned one.
    """

    def __init__(self, host: AgentView, spec: RpcSpec, inbound: Inbound, index: int, handling: HandlerTask) -> None:
        super().__init__(host, spec, inbound, index, handling)
        self.joined: Message | None = None
        self._chunks: list[Message] = []
        self._size = 0
        self._heartbeat_sent_s = float("-inf")

    async def give(self, parts: AsyncIterator[Message]) -> Message | StreamedResult:
        self._chunks, self._size = [], 0
        await super().give(parts)
        return self.join() if self.joined is None else self.joined

    def join(self) -> Message:
        """Joins the chunks so far."""
        assert self.spec.join is not None
        return self.spec.join(self._chunks)

    async def _say(self, part: Message) -> None:
        bus, frame = self.host.port.bus, self.inbound.frame
        most = bus.transport.max_payload if self.inbound.foreign or bus.departures is None else MAX_MESSAGE_BYTES
        self._size += max(most // JOINED, part.ByteSize())
        if self._size > most:
            raise PayloadTooLarge(
                f"the answer of {self.spec.name!r} exceeds the limit for one message ({most} bytes). Read it "
                "with `stream`."
            )
        self._chunks.append(part)
        self.parts += 1
        if frame.asking is not None and frame.asking.queue_ms:  # each chunk restarts the timeout
            now = bus.loop.time()
            self.handling.until_s = now + frame.deadlines_ms[self.index] / 1000
            if now - self._heartbeat_sent_s >= BEAT_S:
                self._heartbeat_sent_s = now
                bus.pending.tell_soon()

    @property
    def has_sent_chunks(self) -> bool:
        return False

    def _end(self) -> None: ...


class DiscardingStreamWriter(ReplyStreamWriter):
    """Discards the chunks, because the sender wants no reply."""

    async def _say_all(self, parts: AsyncIterator[Message]) -> None:
        async for _ in parts:
            self.parts += 1
            if not self.parts % LOOK:
                await asyncio.sleep(0)
            if self.parts == MAX_UNWANTED_CHUNKS:
                return

    async def _say(self, part: Message) -> None:
        raise NotImplementedError  # never called, because this class overrides `_say_all`

    def _end(self) -> None: ...


class StreamingContext(Context):
    """The context of a request with a streaming reply."""

    __slots__ = ("speech",)

    def __init__(self, speech: ReplyStreamWriter) -> None:
        super().__init__(speech.host, speech.inbound, speech.index)
        self.speech = speech

    def _remaining_s(self) -> float | None:
        handling = self.speech.handling
        if handling.speech is self.speech and handling.until_s and not handling.pauses:  # chunks have extended it
            return handling.until_s - self.now()
        return super()._remaining_s()


def writer_for(
    host: AgentView, spec: RpcSpec, inbound: Inbound, index: int, handling: HandlerTask
) -> ReplyStreamWriter:
    """Creates the writer for a request. Raises `SchemaMismatch` if the requester cannot receive a streaming reply."""
    frame = inbound.frame
    kind: type[ReplyStreamWriter]
    if not inbound.reply:
        kind = DiscardingStreamWriter
    elif inbound.foreign and not frame.asking and not spec.single_reply:
        kind = PlainStreamWriter
    elif frame.asking is not None and frame.asking.window:
        kind = FramedStreamWriter
    elif spec.join is not None:
        kind = JoiningStreamWriter
    else:
        name = f"{host.name}.{spec.name}"
        error = SchemaMismatch(
            f"{name} sends a streaming reply, so ask it by `stream` instead of `request`, "
            "or give its @rpc a join= function that combines the chunks"
        )
        error.needs_stream = True
        raise error
    return kind(host, spec, inbound, index, handling)


def in_parts(method: Callable[[Any, Context], Any]) -> Handler:
    """Wraps a generator method in a handler that returns after the last chunk."""

    async def handler(message: Message, ctx: Context) -> Any:
        outcome = method(message, ctx)
        if isawaitable(outcome):
            outcome = await outcome
        if not hasattr(outcome, "__aiter__"):
            return outcome
        if not isinstance(ctx, StreamingContext):
            raise HandlerFailed(
                "a middleware replaced the context. Pass on the context that it receives.", error_type="TypeError"
            )
        return await ctx.speech.give(ctx.speech.host.replies(outcome))

    return handler

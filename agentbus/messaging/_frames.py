"""Frames: how messages become bytes and come back. Pure.

A `Frame` holds messages of one type from one sender in columns (docs/wire.md). It begins with the byte ``0x00``, which
no protobuf message begins with, and a byte of version.

Invariants: a column beside the payloads is empty or as long as they are; decoding bytes that break this, or that
are not a frame of a known version, raises `SchemaMismatch` and nothing else.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from hashlib import blake2b
from typing import NamedTuple

from google.protobuf.message import DecodeError

from ..errors import SchemaMismatch
from ..wire.v1.frame_pb2 import Cause as WireCause
from ..wire.v1.frame_pb2 import Frame as WireFrame
from ..wire.v1.frame_pb2 import OneMessage
from ._budget_references import Payment

PLAIN = b"\x00\x01"
"""What a frame begins with: the mark and the version."""
ONE = b"\x90\x01\x01"
"""The field `one` of a serialized frame."""
SEALED = b"\x00\x02"
"""What a frame begins with that a `FrameGuard` has sealed."""
MAX_NUMBER = 2**63
"""Sequence numbers are below; an answer, which says them again, always has room for them."""
MAX_FRAME_HOPS = 2**31
MAX_DEADLINE_MS = 0xFFFFFFFF
CAUSE_BYTES = 24
"""Most bytes of a cause beside its texts."""
PAYMENT_BYTES = 32
"""Most bytes of its payment beside the texts and the signature."""
MAX_FRAME_MESSAGES = 16384
"""More messages than that never travel in one frame."""
EPOCH_CHANCE_BITS = 20
"""Low bits of an epoch that chance fills: agents of one name on two nodes that begin within one millisecond would
otherwise give two messages one identity, and a stream would take the second for a duplicate."""


@dataclass(frozen=True, slots=True)
class MessageId:
    """(sender, epoch, sequence): what makes a message this one and no other. Written ``sender:epoch:sequence``."""

    source: str
    epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"{self.source}:{self.epoch}:{self.sequence}"


class RequestOptions(NamedTuple):
    """What the sender of requests understands beside one whole answer: signs of life, at least.

    Attributes:
        queue_ms: milliseconds for which a request may wait for its handler; its deadline counts from the handler's
            begin then. 0: it counts from the sending.
        window: the first credit for an answer in parts; 0: the answer has to be whole.
    """

    queue_ms: int = 0
    window: int = 0


@lru_cache(maxsize=64)  # there are four kinds of requests
def _asking(queue_ms: int, window: int) -> RequestOptions:
    return RequestOptions(queue_ms, window)


WHOLE = RequestOptions()


class Cause(NamedTuple):
    """What led to a message.

    Attributes:
        message: the id of the message whose handler sent it.
        first: the id of the first message of the chain.
        budget: the budget that pays; None for none.
        trace: the W3C traceparent that came with that message; empty for none.
    """

    message: str = ""
    first: str = ""
    budget: Payment | None = None
    trace: str = ""


NO_CAUSE = Cause()


def traceparent(first: str, message: str) -> str:
    """The W3C traceparent that follows from the ids of a chain's first message and of one of its messages; empty
    without ids. The same wherever it is made, so that it need not travel."""
    if not message:
        return ""
    trace = blake2b(first.encode("utf-8", "replace"), digest_size=16).hexdigest()
    return f"00-{trace}-{blake2b(message.encode('utf-8', 'replace'), digest_size=8).hexdigest()}-01"


def sender_of(message_id: str) -> str:
    """The sender in a message's id; empty for the id of a foreign client's message."""
    parts = message_id.rsplit(":", 2)
    return parts[0] if len(parts) == 3 and parts[1].isdecimal() and parts[2].isdecimal() else ""


def cause_bytes(cause: Cause | str) -> int:
    """The most bytes that it adds to a frame. A text is a traceparent alone."""
    if isinstance(cause, str):
        return len(cause)
    message, first, budget, trace = cause
    texts = message + first + trace
    size = CAUSE_BYTES
    if budget is not None:
        texts += budget.name + budget.owner + budget.turn + budget.keeper
        size += PAYMENT_BYTES + len(budget.signature)
    return size + (len(texts) if texts.isascii() else 4 * len(texts))


Head = tuple[str, str, int, int, int, int]
"""What the messages of a frame share: `Frame`'s type, source, epoch, hops, sequence and time_us."""


class Frame:
    """Messages of one type as they came: not parsed yet.

    Attributes:
        type: the payloads' full protobuf name.
        source: who sent it; empty for a foreign client.
        epoch: when the sender's node began, milliseconds since 1970, and 20 bits of chance below them.
        hops: how many messages caused one another before these.
        sequence: the first message's number.
        time_us: when it was sealed, microseconds since 1970 by the sender's clock.
        payloads: one entry of bytes a message.
        deadlines_ms: milliseconds that remained at sealing, 0 for none; or empty.
        traces: W3C traceparent, or empty strings; or empty.
        answers: in replies, the sequence number each payload answers; else empty.
        sources: in replies of several agents of one node, who sends each payload; else empty.
        asking: in requests, what their sender understands beside one whole answer; None: nothing.
        parts: in answers in parts, the number of each payload, from 1, and 0 for a `LastPart`; else empty.
        node: in answers in parts, the node that sends them.
        causes: what caused the messages, in runs: each cause, and for how many messages it holds.
    """

    # Defaults of the class: few frames have all of these.
    deadlines_ms: Sequence[int] = ()
    traces: Sequence[str] = ()
    answers: Sequence[int] = ()
    sources: Sequence[str] = ()
    asking: RequestOptions | None = None
    parts: Sequence[int] = ()
    node = ""
    causes: Sequence[tuple[Cause, int]] = ()

    def __init__(
        self,
        type: str,  # noqa: A002 - the field's name on the wire, as in CloudEvents
        source: str,
        epoch: int,
        hops: int,
        sequence: int,
        time_us: int,
        payloads: list[bytes],
        deadlines_ms: Sequence[int] = (),
        traces: Sequence[str] = (),
        answers: Sequence[int] = (),
        sources: Sequence[str] = (),
        asking: RequestOptions | None = None,
        parts: Sequence[int] = (),
        node: str = "",
        causes: Sequence[tuple[Cause, int]] = (),
    ) -> None:
        self.type = type
        self.source = source
        self.epoch = epoch
        self.hops = hops
        self.sequence = sequence
        self.time_us = time_us
        self.payloads = payloads
        if deadlines_ms:
            self.deadlines_ms = deadlines_ms
        if traces:
            self.traces = traces
        if answers:
            self.answers = answers
        if sources:
            self.sources = sources
        if asking is not None:
            self.asking = asking
        if parts:
            self.parts = parts
            self.node = node
        if causes:
            self.causes = causes

    def message_id(self, index: int) -> MessageId:
        """The identity of the message at `index`."""
        return MessageId(self.source, self.epoch, self.sequence + index)

    def cause(self, index: int) -> Cause:
        """What caused the message at `index`; `NO_CAUSE` for a first message."""
        for cause, count in self.causes:
            if index < count:
                return cause
            index -= count
        return NO_CAUSE

    def causes_in(self, start: int, stop: int) -> list[tuple[Cause, int]]:
        """The causes of the messages from `start` to before `stop`, in runs."""
        found: list[tuple[Cause, int]] = []
        place = 0
        for cause, count in self.causes:
            here = min(place + count, stop) - max(place, start)
            if here > 0:
                found.append((cause, here))
            place += count
        return found


def encode_frame(frame: Frame) -> bytes:
    """The body of a frame, without its first two bytes."""
    if len(frame.payloads) == 1 and not (frame.traces or frame.causes or frame.sources or frame.parts):
        deadline_ms = frame.deadlines_ms[0] if frame.deadlines_ms else None
        answer = frame.answers[0] if frame.answers else None
        if (deadline_ms != 0 or frame.asking is not None) and answer != 0:
            head = (frame.type, frame.source, frame.epoch, frame.hops, frame.sequence, frame.time_us)
            return encode_one(head, frame.payloads[0], deadline_ms or 0, answer or 0, frame.asking)
    wire = WireFrame()  # setting fields one by one takes two thirds of the constructor's time
    wire.type = frame.type
    wire.source = frame.source
    wire.epoch = frame.epoch
    wire.sequence = frame.sequence
    wire.time_us = frame.time_us
    wire.payloads.extend(frame.payloads)
    if frame.hops:
        wire.hops = frame.hops
    if frame.deadlines_ms:
        wire.deadlines_ms.extend(frame.deadlines_ms)
    if frame.traces:
        wire.traces.extend(frame.traces)
    if frame.answers:
        wire.answers.extend(frame.answers)
        if frame.sources:
            wire.sources.extend(frame.sources)
        if frame.parts:
            wire.parts.extend(frame.parts)
            wire.node = frame.node
    if frame.asking is not None:
        queue_ms, window = frame.asking
        wire.signs = True
        if queue_ms:
            wire.queue_ms = queue_ms
        if window:
            wire.window = window
    for cause, count in frame.causes:
        message, first, budget, _ = cause
        added = wire.causes.add(message=message, first="" if first == message else first, count=count)
        if budget is not None:
            added.budget, added.owner, added.turn, added.keeper, added.since_s, added.signature = budget
    return wire.SerializeToString()


def encode_one(head: Head, payload: bytes, deadline_ms: int, answer: int, asking: RequestOptions | None) -> bytes:
    """The body of the frame of one message without a cause. An answer of 0 is none, and so is a deadline of 0 without
    `asking`."""
    wire = OneMessage()
    wire.type, wire.source, wire.epoch, hops, wire.sequence, wire.time_us = head
    wire.payload = payload
    if hops:
        wire.hops = hops
    if deadline_ms:
        wire.deadline_ms = deadline_ms
    if answer:
        wire.answer = answer
    if asking is not None:
        wire.signs = True
        wire.queue_ms, wire.window = asking
    return ONE + wire.SerializeToString()


class SingleFrames:
    """The frames, as they travel unsigned, of single events that nothing has caused: of one type, sender and epoch."""

    __slots__ = ("_begin",)

    def __init__(self, type_name: str, source: str, epoch: int) -> None:
        self._begin = PLAIN + ONE + OneMessage(type=type_name, source=source, epoch=epoch).SerializeToString()

    def encode(self, payload: bytes, sequence: int, time_us: int) -> bytes:
        """The whole frame of the event with that number."""
        wire = OneMessage()  # one that is used again would keep all payloads in memory
        wire.payload, wire.sequence, wire.time_us = payload, sequence, time_us
        return self._begin + wire.SerializeToString()


def _decode_one(body: bytes) -> Frame:
    wire = OneMessage.FromString(body)
    hops, sequence, deadline_ms, answer = wire.hops, wire.sequence, wire.deadline_ms, wire.answer
    if hops > MAX_FRAME_HOPS or sequence > MAX_NUMBER:
        raise _out_of_range(hops, sequence)
    frame = Frame(wire.type, wire.source, wire.epoch, hops, sequence, wire.time_us, [wire.payload])
    if answer:
        frame.answers = [answer]
    if wire.signs:
        frame.deadlines_ms = [deadline_ms]
        frame.asking = _asking(wire.queue_ms, wire.window)
    elif deadline_ms:
        frame.deadlines_ms = [deadline_ms]
    return frame


def _out_of_range(hops: int, sequence: int) -> SchemaMismatch:
    return SchemaMismatch(f"a frame's numbers are out of range: hops {hops}, sequence {sequence}")


def decode_frame(body: bytes) -> Frame:
    """The frame that `encode_frame` made. Raises `SchemaMismatch` for anything else."""
    try:
        if body[:3] == ONE:
            return _decode_one(body[3:])
        wire = WireFrame.FromString(body)
    except DecodeError as error:
        raise SchemaMismatch(f"a frame of {len(body)} bytes can't be parsed: {error}") from None
    payloads = wire.payloads[:]  # a slice is a list, at half the time of list()
    deadlines = wire.deadlines_ms[:]
    traces = wire.traces[:]
    answers = wire.answers[:]
    sources = wire.sources[:]
    node = wire.node if answers else ""  # answers in parts have one
    parts: Sequence[int] = wire.parts[:] if node else ()
    size = len(payloads)
    hops, sequence = wire.hops, wire.sequence
    if size > MAX_FRAME_MESSAGES:
        raise SchemaMismatch(f"a frame of {size} messages: {MAX_FRAME_MESSAGES} are allowed")
    if hops > MAX_FRAME_HOPS or sequence > MAX_NUMBER:
        raise _out_of_range(hops, sequence)
    if (
        size == 0
        or (deadlines and len(deadlines) != size)
        or (traces and len(traces) != size)
        or (answers and len(answers) != size)
        or (sources and (len(sources) != size or not answers))
        or (parts and len(parts) != size)
    ):
        raise SchemaMismatch(
            f"a frame's columns do not fit: {size} payloads, {len(deadlines)} deadlines, "
            f"{len(traces)} traces, {len(answers)} answers, {len(sources)} sources, {len(parts)} parts"
        )
    head = (wire.type, wire.source, wire.epoch, hops, sequence, wire.time_us)
    frame = Frame(*head, payloads, deadlines, traces, answers, sources)
    if parts:
        frame.parts, frame.node = parts, node
    if deadlines and wire.signs:
        frame.asking = _asking(wire.queue_ms, wire.window)
    if causes := wire.causes:
        frame.causes = [
            (
                Cause(cause.message, cause.first or cause.message, _payment(cause) if cause.budget else None),
                cause.count or size,
            )
            for cause in causes
        ]
    return frame


def _payment(cause: WireCause) -> Payment:
    return Payment(cause.budget, cause.owner, cause.turn, cause.keeper, cause.since_s, cause.signature)

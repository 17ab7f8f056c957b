"""Encodes and decodes frames. Does no I/O.

A `Frame` holds messages of one type from one sender, in columns (docs/wire.md). On the wire it starts with the byte
``0x00``, which no protobuf message starts with, and a version byte.

Every column is either empty or as long as the list of payloads. Decoding raises `SchemaMismatch`, and no other error,
for bytes that break this rule or are not a frame of a known version.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate
from typing import NamedTuple

from google.protobuf.message import DecodeError

from ...errors import SchemaMismatch
from ...wire.v1.frame_pb2 import Frame as WireFrame
from ...wire.v1.frame_pb2 import OneMessage
from ._causes._codec import SerializedCauses, read_causes, write_cause
from ._causes._model import ID_REQUIRED, NO_CAUSE, STABLE_ID, Cause

PLAIN = b"\x00\x01"
"""The prefix of an unsigned frame: the marker and the version."""
ONE = b"\x90\x01\x01"
"""The serialized field `one`, which marks the compact encoding of a frame with a single message."""
SEALED = b"\x00\x02"
"""The prefix of a frame that a `FrameGuard` has signed."""
MAX_NUMBER = 2**63
"""The limit of sequence numbers. It guarantees that a reply has room to repeat the number."""
MAX_FRAME_HOPS = 2**31
MAX_DEADLINE_MS = 0xFFFFFFFF
MAX_FRAME_MESSAGES = 16384
"""The maximum number of messages in a frame."""
EPOCH_CHANCE_BITS = 20
"""The number of random low bits in an epoch. Without them, agents of the same name on two nodes that start in the same
millisecond would give two messages the same id, and a stream would drop the second as a duplicate."""


@dataclass(frozen=True, slots=True)
class MessageId:
    """The unique id of a message, written as ``sender:epoch:sequence``."""

    source: str
    epoch: int
    sequence: int

    def __str__(self) -> str:
        return f"{self.source}:{self.epoch}:{self.sequence}"


class RequestOptions(NamedTuple):
    """What a caller accepts besides one whole reply. Every caller that sends options accepts heartbeats.

    Attributes:
        queue_ms: Milliseconds that a request may wait for its handler. The deadline then counts from the handler's
            start. With 0, it counts from the moment of sending.
        window: The initial credit for a streaming reply; 0 if the reply must be whole.
        reply_type: The full name of the expected reply type; empty for any type.
        returnable: Whether the host may return requests that wait for a handler. See `_frame_sharing`.
        first_sequence: The sequence number of the first attempt, if the request is sent again. See `_redelivery`.
    """

    queue_ms: int = 0
    window: int = 0
    reply_type: str = ""
    returnable: bool = False
    first_sequence: int = 0


@lru_cache(maxsize=64)  # The cache is small, because senders choose the strings that it keeps.
def _asking(
    queue_ms: int, window: int, reply_type: str, returnable: bool = False, first_sequence: int = 0
) -> RequestOptions:
    return RequestOptions(queue_ms, window, reply_type, returnable, first_sequence)


WHOLE = RequestOptions()


Head = tuple[str, str, int, int, int, int]
"""The fields that the messages of a frame share: type, source, epoch, hops, sequence and time_us."""


class Frame:
    """Serialized messages of one type. A column that the frame does not use is empty.

    Attributes:
        type: The full protobuf name of the payloads.
        source: The sender; empty for a plain client.
        epoch: The start of the sender's node in milliseconds since 1970, followed by 20 random bits.
        hops: The length of the chain of messages that caused these messages.
        sequence: The sequence number of the first message.
        time_us: When the frame was completed, in microseconds since 1970 by the sender's clock.
        payloads: The bytes of each message.
        deadlines_ms: The milliseconds that each request had left at `time_us`; 0 for no deadline.
        traces: The W3C traceparent of each message, or an empty string.
        answers: For replies, the sequence number of each payload's request.
        sources: For replies from several agents of one node, the sender of each payload.
        asking: For requests, what the caller accepts besides one whole reply; None for nothing else.
        parts: For streaming replies, the number of each chunk, from 1. A `LastPart` has the number 0.
        node: For streaming replies, the node that sends them.
        causes: The causes of the messages, run-length encoded as pairs of a cause and a count.
        stable_id: For a durable event, the digest from `_idempotency` that identifies it, or empty.
        declaration: How the sender declares the payloads' type, or empty; see `declared._sender_conflicts`.
    """

    __slots__ = (
        "_run_ends",
        "answers",
        "asking",
        "causes",
        "deadlines_ms",
        "declaration",
        "epoch",
        "hops",
        "node",
        "parts",
        "payloads",
        "sequence",
        "source",
        "sources",
        "stable_id",
        "time_us",
        "traces",
        "type",
    )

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
        declaration: bytes = b"",
    ) -> None:
        self.type = type
        self.source = source
        self.epoch = epoch
        self.hops = hops
        self.sequence = sequence
        self.time_us = time_us
        self.payloads = payloads
        self.deadlines_ms: Sequence[int] = deadlines_ms or ()
        self.traces: Sequence[str] = traces or ()
        self.answers: Sequence[int] = answers or ()
        self.sources: Sequence[str] = sources or ()
        self.asking = asking
        self.parts: Sequence[int] = parts or ()
        self.node = node if parts else ""
        self.causes: Sequence[tuple[Cause, int]] = causes or ()
        self.declaration = declaration
        self.stable_id = b""
        self._run_ends: list[int] | None = None

    def id_numbers(self, index: int) -> tuple[int, int]:
        """Return the two numbers in the id of the message at `index`."""
        if not self.stable_id:
            return self.epoch, self.sequence + index
        high, low = STABLE_ID.unpack(self.stable_id)
        return high % MAX_NUMBER, low % MAX_NUMBER

    def message_id(self, index: int) -> MessageId:
        """Return the id of the message at `index`."""
        return MessageId(self.source, *self.id_numbers(index))

    def cause(self, index: int) -> Cause:
        """Return the cause of the message at `index`; `NO_CAUSE` if it starts a chain."""
        if not index:  # The first message needs no index of the runs.
            return self.causes[0][0] if self.causes else NO_CAUSE
        ends = self._run_ends or self._index_runs()
        run = bisect_right(ends, index)
        return self.causes[run][0] if run < len(ends) else NO_CAUSE

    def causes_in(self, start: int, stop: int) -> list[tuple[Cause, int]]:
        """Return the run-length encoded causes of the messages in ``range(start, stop)``."""
        ends = self._run_ends or self._index_runs()
        run = bisect_right(ends, start)
        found: list[tuple[Cause, int]] = []
        while start < stop and run < len(ends):
            end = min(ends[run], stop)
            found.append((self.causes[run][0], end - start))
            start, run = end, run + 1
        return found

    def _index_runs(self) -> list[int]:
        """Store and return the index at which each run of `causes` ends.

        In a pipeline, every message has its own cause. A linear search would then take quadratic time for a frame.
        """
        self._run_ends = list(accumulate([count for _, count in self.causes]))
        return self._run_ends


def encode_frame(frame: Frame) -> bytes:
    """Serialize a frame, without the two-byte prefix."""
    if len(frame.payloads) == 1 and not (
        frame.traces or frame.causes or frame.sources or frame.parts or frame.stable_id
    ):
        deadline_ms = frame.deadlines_ms[0] if frame.deadlines_ms else None
        answer = frame.answers[0] if frame.answers else None
        if (deadline_ms != 0 or frame.asking is not None) and answer != 0:
            head = (frame.type, frame.source, frame.epoch, frame.hops, frame.sequence, frame.time_us)
            return encode_one(head, frame.payloads[0], deadline_ms or 0, answer or 0, frame.asking, frame.declaration)
    wire = WireFrame()  # setting fields one by one takes two thirds of the constructor's time
    wire.type = frame.type
    wire.source = frame.source
    wire.epoch = frame.epoch
    wire.sequence = frame.sequence
    wire.time_us = frame.time_us
    wire.payloads.extend(frame.payloads)
    if frame.hops:
        wire.hops = frame.hops
    if frame.declaration:
        wire.declaration = frame.declaration
    if frame.stable_id:
        wire.stable_id = frame.stable_id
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
        queue_ms, window, reply_type, returnable, first_sequence = frame.asking
        wire.signs = True
        wire.reply_type = reply_type
        if queue_ms:
            wire.queue_ms = queue_ms
        if window:
            wire.window = window
        if returnable:
            wire.returnable = True
        if first_sequence:
            wire.first_sequence = first_sequence
        if frame.causes and frame.cause(0).needs_id_support:
            wire.type += ID_REQUIRED
    if type(causes := frame.causes) is SerializedCauses:
        return wire.SerializeToString() + causes.data
    for cause, count in causes:
        write_cause(wire.causes.add(), cause, count)
    return wire.SerializeToString()


def encode_one(
    head: Head, payload: bytes, deadline_ms: int, answer: int, asking: RequestOptions | None, declaration: bytes = b""
) -> bytes:
    """Serialize a frame that holds one message without a cause.

    An `answer` of 0 is omitted. A deadline of 0 is omitted too, unless there is `asking`.
    """
    type_name, source, epoch, hops, sequence, time_us = head
    before, after = _constant_fields(type_name, source, epoch, hops, asking, declaration)
    wire = OneMessage()
    wire.sequence, wire.time_us, wire.payload = sequence, time_us, payload
    if deadline_ms:
        wire.deadline_ms = deadline_ms
    if answer:
        wire.answer = answer
    return b"".join((before, wire.SerializeToString(), after))


@lru_cache(maxsize=1024)
def _constant_fields(
    type_name: str, source: str, epoch: int, hops: int, asking: RequestOptions | None, declaration: bytes
) -> tuple[bytes, bytes]:
    """Serialize the fields that a sender repeats in every frame, which are numbered below and above all other fields.

    A serialized protobuf message is the concatenation of its fields.
    """
    before = ONE + OneMessage(type=type_name, source=source, epoch=epoch, hops=hops).SerializeToString()
    last = OneMessage(declaration=declaration).SerializeToString()
    if asking is None:
        return before, last
    options = OneMessage(signs=True, queue_ms=asking.queue_ms, window=asking.window, reply_type=asking.reply_type)
    options.first_sequence = asking.first_sequence
    return before, options.SerializeToString() + last


class SingleFrames:
    """Encodes unsigned frames of single events that have no cause and share a type, a sender and an epoch."""

    __slots__ = ("_begin",)

    def __init__(self, type_name: str, source: str, epoch: int, declaration: bytes = b"") -> None:
        constant = OneMessage(type=type_name, source=source, epoch=epoch, declaration=declaration)
        self._begin = PLAIN + ONE + constant.SerializeToString()

    def encode(self, payload: bytes, sequence: int, time_us: int) -> bytes:
        """Return the event's frame, including the prefix."""
        wire = OneMessage()  # a reused message would keep all payloads in memory
        wire.payload, wire.sequence, wire.time_us = payload, sequence, time_us
        return self._begin + wire.SerializeToString()


def _decode_one(body: bytes) -> Frame:
    wire = OneMessage.FromString(body)
    hops, sequence, deadline_ms, answer = wire.hops, wire.sequence, wire.deadline_ms, wire.answer
    if hops > MAX_FRAME_HOPS or sequence > MAX_NUMBER:
        raise _out_of_range(hops, sequence)
    frame = Frame(wire.type, wire.source, wire.epoch, hops, sequence, wire.time_us, [wire.payload])
    frame.declaration = wire.declaration
    if answer:
        frame.answers = [answer]
    if wire.signs:
        frame.deadlines_ms = [deadline_ms]
        frame.asking = _asking(wire.queue_ms, wire.window, wire.reply_type, False, wire.first_sequence)
    elif deadline_ms:
        frame.deadlines_ms = [deadline_ms]
    return frame


def _out_of_range(hops: int, sequence: int) -> SchemaMismatch:
    return SchemaMismatch(f"a frame's numbers are out of range: hops {hops}, sequence {sequence}")


def decode_frame(body: bytes) -> Frame:
    """Parse the result of `encode_frame`. Raises `SchemaMismatch` for any other bytes."""
    try:
        if body[:3] == ONE:
            return _decode_one(body[3:])
        wire = WireFrame.FromString(body)
    except (DecodeError, UnicodeDecodeError) as error:  # Only pure-Python protobuf raises the second.
        raise SchemaMismatch(f"a frame of {len(body)} bytes can't be parsed: {error}") from None
    payloads = wire.payloads[:]  # a slice is a list, at half the time of list()
    deadlines = wire.deadlines_ms[:]
    traces = wire.traces[:]
    answers = wire.answers[:]
    sources = wire.sources[:]
    node = wire.node if answers else ""  # only streaming replies have a node
    parts: Sequence[int] = wire.parts[:] if node else ()
    size = len(payloads)
    hops, sequence = wire.hops, wire.sequence
    if size > MAX_FRAME_MESSAGES:
        raise SchemaMismatch(f"a frame has {size} messages, but only {MAX_FRAME_MESSAGES} are allowed")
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
            f"a frame's columns differ in length: {size} payloads, {len(deadlines)} deadlines, "
            f"{len(traces)} traces, {len(answers)} answers, {len(sources)} sources, {len(parts)} parts"
        )
    head = (wire.type, wire.source, wire.epoch, hops, sequence, wire.time_us)
    frame = Frame(*head, payloads, deadlines, traces, answers, sources)
    frame.declaration = wire.declaration
    if parts:
        frame.parts, frame.node = parts, node
    if size == 1 and not (deadlines or answers) and len(stable_id := wire.stable_id) == STABLE_ID.size:
        frame.stable_id = stable_id
    if deadlines and wire.signs:
        frame.asking = _asking(wire.queue_ms, wire.window, wire.reply_type, wire.returnable, wire.first_sequence)
    if causes := wire.causes:
        id_required = frame.asking is not None and frame.type.endswith(ID_REQUIRED)
        if id_required:
            frame.type = frame.type.removesuffix(ID_REQUIRED)
        if size > 1 and not (deadlines or answers):
            frame.causes = SerializedCauses.extract(wire, size)
        else:  # The cause of a request or of a durable event is always needed.
            frame.causes = read_causes(causes, size, requests=bool(deadlines), id_required=id_required)
    return frame

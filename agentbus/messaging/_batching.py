"""Lanes: messages of one type from one sender to one subject, collected until their frame is complete. Pure.

A frame ends when its bytes or its messages reach the limit, or when the turn of the event loop ends. There is no
timer, so collecting adds no latency beyond the turn.

Messages share a frame because an envelope for each costs a parse, an allocation and a NATS message each. For the same
reason a request's deadline is in a column of the frame: a NATS header would need a NATS message for each request.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from google.protobuf.message import Message

from ._call_registry import RequestCall
from ._serialization import NO_CAUSE, Cause, Frame, RequestOptions, cause_bytes

FRAME_BYTES = 64 * 1024
"""Size at which a frame is complete, its columns included, in bytes; less if the broker takes less."""
MESSAGE_BYTES = 4
"""Most bytes that a message adds to a frame beside its payload, without columns."""
DEADLINE_BYTES = 5
ANSWER_BYTES = 10
TRACE_BYTES = 2
SOURCE_BYTES = 4
PART_BYTES = 5
"""Most bytes of an entry of each column; of a trace without its text."""
ENTRY_BYTES = MESSAGE_BYTES + DEADLINE_BYTES + ANSWER_BYTES + TRACE_BYTES + PART_BYTES
"""Most bytes that a message adds beside its payload and the texts of its cause."""
PART_ENTRY_BYTES = MESSAGE_BYTES + ANSWER_BYTES + PART_BYTES
"""Most bytes that a part adds beside its payload."""
HEAD_BYTES = 160
"""Most bytes of a frame beside its type, source and messages: its numbers, and one entry of each column."""


class MessageBatch:
    """Messages on their way into one frame.

    Args:
        subject: the subject to send them to.
        type_name: the full name of their type.
        source: the sender.
        hops: how many messages caused one another before them.
        max_payload: the most bytes that the broker takes; a frame never grows beyond it.
        sealing: the most bytes that a signature adds.
        asking: of requests, what their sender understands beside one whole answer.
        node: of answers in parts, the node that sends them.

    Attributes:
        size: bytes of the present frame; 0 without messages.
        limit: the most of them.
        room: the most of them after a message without a cause that takes no entry in any column.
        open: the same if the present frame has messages without causes and traces; else 0.
        thread: where the present frame was begun.
        encode: makes an event's bytes. As a method of the message, Python would look for it among the fields first.
    """

    __slots__ = (
        "answers",
        "asking",
        "calls",
        "causes",
        "deadlines",
        "encode",
        "hops",
        "limit",
        "node",
        "open",
        "overhead",
        "parts",
        "payloads",
        "room",
        "size",
        "source",
        "sources",
        "subject",
        "thread",
        "traces",
        "type_name",
    )

    def __init__(
        self,
        subject: str,
        type_name: str,
        source: str,
        hops: int,
        max_payload: int = 2 * FRAME_BYTES,
        sealing: int = 0,
        *,
        asking: RequestOptions | None = None,
        node: str = "",
    ) -> None:
        self.subject = subject
        self.asking = asking
        self.node = node
        self.type_name = type_name
        self.source = source
        self.hops = hops
        self.overhead = len(type_name) + len(source) + len(node) + HEAD_BYTES + sealing
        self.limit = max(1, min(FRAME_BYTES, max_payload - self.overhead))
        self.room = self.limit - (ENTRY_BYTES - MESSAGE_BYTES)
        self.thread = 0
        self.encode: Callable[[Message], bytes] = Message.SerializeToString
        self.clear()

    def clear(self) -> None:
        """Nothing is gathered any more."""
        self.payloads: list[bytes] = []
        self.deadlines: list[int] = []
        self.traces: list[str] = []
        self.answers: list[int] = []
        self.calls: list[RequestCall] = []
        self.sources: list[str] = []
        self.parts: list[int] = []
        self.causes: list[tuple[Cause, int]] = []
        self.size = self.open = 0

    def fits(self, payload: bytes, cause: Cause | str = "") -> bool:
        """Whether the payload goes into the frame that is being gathered; into an empty one anything goes."""
        if not self.payloads:
            return True
        size = self.size + len(payload) + ENTRY_BYTES
        return (size + cause_bytes(cause) if cause else size) <= self.limit

    def add(self, payload: bytes, cause: Cause | str) -> bool:
        """Adds a message to the present frame. Returns whether there is one with room for it."""
        payloads = self.payloads
        if not payloads or (size := self.size + len(payload) + ENTRY_BYTES) > self.limit:
            return False
        if cause or self.traces or self.causes:
            if cause and size + cause_bytes(cause) > self.limit:
                return False
            self.put(payload, cause)
            return True
        payloads.append(payload)
        self.size = size - (ENTRY_BYTES - MESSAGE_BYTES)
        return True

    def put(self, payload: bytes, cause: Cause | str = "") -> bool:
        """Puts a message in; returns whether it is the frame's first. A cause that is a text is a trace alone."""
        payloads = self.payloads
        payloads.append(payload)
        self.size += len(payload) + MESSAGE_BYTES
        trace = self._caused(cause) if cause or self.causes else ""
        if trace or self.traces:
            missing = len(payloads) - 1 - len(self.traces)
            self.traces.extend([""] * missing)
            self.traces.append(trace)
            self.size += len(trace) + TRACE_BYTES * (missing + 1)
        self.open = 0 if self.traces or self.causes else self.room
        return len(payloads) == 1

    def _caused(self, cause: Cause | str) -> str:
        """Says what caused the last message. Returns the trace."""
        causes = self.causes
        if isinstance(cause, str):
            trace, cause = cause, NO_CAUSE
            if not causes:
                return trace
        else:
            trace = cause.trace
            if not causes and len(self.payloads) > 1:
                causes.append((NO_CAUSE, len(self.payloads) - 1))
                self.size += cause_bytes(NO_CAUSE)
        if causes and causes[-1][0] is cause:
            causes[-1] = cause, causes[-1][1] + 1
        else:
            causes.append((cause, 1))
            self.size += cause_bytes(cause)
        return trace

    def add_request(self, payload: bytes, deadline_ms: int, call: RequestCall) -> bool:
        """Adds a request without a cause to the present frame. Returns whether there is one with room for it."""
        payloads = self.payloads
        if not payloads or (size := self.size + len(payload) + ENTRY_BYTES) > self.limit or self.traces or self.causes:
            return False
        payloads.append(payload)
        self.deadlines.append(deadline_ms)
        self.calls.append(call)
        self.size = size
        return True

    def add_answer(self, payload: bytes, sequence: int) -> bool:
        """Adds an answer to request number `sequence` to the present frame. Returns whether there is one with room for
        it."""
        payloads = self.payloads
        if not payloads or (size := self.size + len(payload) + ENTRY_BYTES) > self.limit:
            return False
        payloads.append(payload)
        self.answers.append(sequence)
        self.size = size
        return True

    def ask(self, payload: bytes, cause: Cause | str, deadline_ms: int, call: RequestCall) -> bool:
        """Puts a request in."""
        self.deadlines.append(deadline_ms)
        self.calls.append(call)
        self.size += DEADLINE_BYTES
        return self.put(payload, cause)

    def answer(self, payload: bytes, sequence: int) -> bool:
        """Puts an answer to request number `sequence` in."""
        self.answers.append(sequence)
        payloads = self.payloads
        payloads.append(payload)
        self.size += len(payload) + (MESSAGE_BYTES + ANSWER_BYTES)
        return len(payloads) == 1

    def add_part(self, payload: bytes, sequence: int, number: int) -> bool:
        """Adds part `number` of the answer to request `sequence` to the present frame. Returns whether there is one
        with room for it."""
        payloads = self.payloads
        if not payloads or (size := self.size + len(payload) + PART_ENTRY_BYTES) > self.limit:
            return False
        payloads.append(payload)
        self.answers.append(sequence)
        self.parts.append(number)
        self.size = size
        return True

    def begin_part(self, payload: bytes, sequence: int, number: int) -> None:
        """Puts the first part into an empty frame."""
        self.parts.append(number)
        self.size += PART_BYTES
        self.answer(payload, sequence)

    def absorb(self, other: MessageBatch) -> bool:
        """Takes over the answers of another agent of this node to the same node, if type and hops are the same.
        Returns whether there was room for them."""
        before, more = len(self.payloads), len(other.payloads)
        named = 0 if self.sources else before * (len(self.source) + SOURCE_BYTES)
        size = self.size + named + other.size + more * (len(other.source) + SOURCE_BYTES)
        if size > self.limit:
            return False
        if not self.sources:
            self.sources = [self.source] * before
        self.sources += [other.source] * more
        self.payloads += other.payloads
        self.answers += other.answers
        self.parts += other.parts
        self.size = size
        other.clear()
        return True

    def take(self, epoch: int, sequence: int, time_us: int) -> tuple[Frame, list[RequestCall]]:
        """Completes the frame. Returns it, and the calls that wait for answers to its messages, in order."""
        payloads, traces, calls = self.payloads, self.traces, self.calls
        frame = Frame(
            self.type_name,
            self.source,
            epoch,
            self.hops,
            sequence,
            time_us,
            payloads,
            self.deadlines,
            traces,
            self.answers,
            self.sources,
            self.asking,
            self.parts,
            self.node,
            self.causes,
        )
        self.clear()
        return frame, calls


def joined(lanes: Iterable[MessageBatch]) -> list[MessageBatch]:
    """Lanes that have gathered messages, the answers of several agents to one node in one of them where they fit."""
    left: list[MessageBatch] = []
    first: dict[tuple[str, str, int, str], MessageBatch] = {}
    for lane in lanes:
        if lane.answers:
            chosen = first.setdefault((lane.subject, lane.type_name, lane.hops, lane.node), lane)
            if chosen is not lane and chosen.absorb(lane):
                continue
        if lane.payloads:
            left.append(lane)
    return left

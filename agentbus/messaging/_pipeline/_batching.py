"""Collects messages of one type from one sender to one subject until their frame is complete. Does no I/O.

A frame is complete when it reaches its size limit or when the loop iteration ends. There is no timer, so batching adds
no latency beyond the iteration. `_steady_traffic` describes the one exception.

Messages share a frame because a separate envelope would cost each of them a parse, an allocation and a NATS message.
For the same reason, a request's deadline is in a column of the frame and not in a NATS header.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import ceil, inf
from typing import Any

from google.protobuf.message import Message

from .._encoding._causes._codec import SerializedCauses
from .._encoding._causes._model import RUN_BYTES, AnyCause
from .._encoding._serialization import NO_CAUSE, Cause, Frame, RequestOptions, cause_bytes
from .._requests._frame_sharing import SHARED_REQUESTS, FrameSharing
from .._requests._pending_calls import RequestCall

FRAME_BYTES = 64 * 1024
"""The maximum size of a batched frame in bytes, including its columns. A broker's lower limit takes precedence."""
SPLIT_FRAMES = 64
"""The maximum number of frames into which a batch is split for the hosts of a name."""
BURST_GAP_S = 0.05
"""The longest time between the starts of two batches of a continuing burst."""
MESSAGE_BYTES = 4
"""The maximum bytes that a message adds to a frame besides its payload and its column entries."""
DEADLINE_BYTES = 5
ANSWER_BYTES = 10
TRACE_BYTES = 2
SOURCE_BYTES = 4
PART_BYTES = 5
"""The maximum bytes of one entry in each column. A trace's text is counted separately."""
ENTRY_BYTES = MESSAGE_BYTES + DEADLINE_BYTES + ANSWER_BYTES + TRACE_BYTES + PART_BYTES
"""The maximum bytes that a message adds besides its payload and the strings of its cause."""
PART_ENTRY_BYTES = MESSAGE_BYTES + ANSWER_BYTES + PART_BYTES
"""The maximum bytes that a chunk adds besides its payload."""
DECLARATION_BYTES = 5
"""The maximum bytes of the tag and the length of a declaration."""
HEAD_BYTES = 160
"""The maximum bytes of a frame's numbers and one entry of each column, without its types, source and messages."""


class MessageBatch:
    """The messages that are collected for one frame. The batch is reused for the next frame.

    Args:
        subject: The subject to send the frame to.
        type_name: The full name of the messages' type.
        source: The sender.
        hops: The length of the chain of messages that caused these messages.
        max_payload: The broker's limit in bytes, which a frame never exceeds.
        sealing: The maximum bytes that a signature adds.
        asking: For requests, what the caller accepts besides one whole reply.
        node: For streaming replies, the node that sends them.
        declaration: How this process declares the messages' type.

    Attributes:
        size: The bytes collected so far; 0 if the batch is empty.
        limit: The maximum of `size`.
        room: The maximum of `size` after adding a message that has no cause and no column entries.
        open: Equal to `room` if the batch has messages, but no causes or traces; otherwise 0.
        thread: The thread that started the current frame.
        events: Whether the messages are published events.
        encode: Serializes an event. It is cached, because a method lookup on a message searches the fields first.
        has_one_host: Set for messages to an agent's name. It is called with the number of messages, and the batch is
            split unless it returns true.
        sharing: Set for requests to an agent's name. It decides when they share frames in spite of several hosts.
    """

    __slots__ = (
        "_relay_started_s",
        "_relayed_burst",
        "_serialized",
        "answers",
        "asking",
        "calls",
        "causes",
        "deadlines",
        "declaration",
        "encode",
        "events",
        "has_one_host",
        "hops",
        "limit",
        "node",
        "open",
        "overhead",
        "parts",
        "payloads",
        "room",
        "sharing",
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
        declaration: bytes = b"",
    ) -> None:
        self.subject = subject
        self.asking = asking
        self.node = node
        self.type_name = type_name
        self.declaration = declaration
        self.source = source
        self.hops = hops
        reply_type = "" if asking is None else asking.reply_type
        self.overhead = len(type_name) + len(reply_type) + len(source) + len(node) + HEAD_BYTES + sealing
        if declaration:
            self.overhead += len(declaration) + DECLARATION_BYTES
        self.limit = max(1, min(FRAME_BYTES, max_payload - self.overhead))
        self.room = self.limit - (ENTRY_BYTES - MESSAGE_BYTES)
        self.thread = 0
        self.events = False
        self.has_one_host: Callable[[int], bool] | None = None
        self.sharing: FrameSharing | None = None
        self.encode: Callable[[Message], bytes] = Message.SerializeToString
        self._relayed_burst = False  # whether the last frame with serialized causes had several events
        self._relay_started_s = -inf  # when the last batch with serialized causes was started
        self.clear()

    def clear(self) -> None:
        self.payloads: list[bytes] = []
        self.deadlines: list[int] = []
        self.traces: list[str] = []
        self.answers: list[int] = []
        self.calls: list[RequestCall] = []
        self.sources: list[str] = []
        self.parts: list[int] = []
        self.causes: list[tuple[Cause | bytes, int]] = []
        self._serialized = False  # whether one of the causes is serialized
        self.size = self.open = 0

    def continues_burst(self, clock: Callable[[], float]) -> bool:
        """Return whether a handler of a shared frame has started this batch, and more events followed the last time.

        If such a first event were sent at once, each stage of a pipeline would split one more frame off every burst.
        A pause or a slow handler ends the burst. Call this once for each batch, after its first event.
        """
        if not self._serialized:
            return False
        previous_s = self._relay_started_s
        self._relay_started_s = clock()
        return self._relayed_burst and self._relay_started_s - previous_s < BURST_GAP_S

    def fits(self, payload: bytes, cause: Cause | str = "") -> bool:
        """Return whether the payload fits into the current frame. Any payload fits into an empty one."""
        if not self.payloads:
            return True
        size = self.size + len(payload) + ENTRY_BYTES
        return (size + cause_bytes(cause) if cause else size) <= self.limit

    def add(self, payload: bytes, cause: AnyCause) -> bool:
        """Add a message to a started frame. Return False if there is no such frame or it has no room."""
        payloads = self.payloads
        if not payloads or (size := self.size + len(payload) + MESSAGE_BYTES) > self.room:
            return False
        causes = self.causes
        if causes and cause and not self.traces:  # No column needs padding.
            last, count = causes[-1]
            if last is cause or last == cause:
                causes[-1] = last, count + 1
            elif type(cause) is bytes and (size := size + len(cause) + RUN_BYTES) <= self.room:
                causes.append((cause, 1))
                self._serialized = True
            else:
                return self._put_if_fits(payload, cause)
        elif cause or causes or self.traces:
            return self._put_if_fits(payload, cause)
        payloads.append(payload)
        self.size = size
        return True

    def _put_if_fits(self, payload: bytes, cause: AnyCause) -> bool:
        cause_size = cause_bytes(cause)
        if self.size + len(payload) + ENTRY_BYTES + cause_size > self.limit:
            return False
        self.put(payload, cause, cause_size)
        return True

    def put(self, payload: bytes, cause: AnyCause = "", cause_size: int = 0) -> bool:
        """Add a message without a size check, and return whether it is the first.

        Args:
            cause: The message's cause. A string is only a trace.
            cause_size: The result of `cause_bytes` if the caller has already computed it, and 0 otherwise.
        """
        payloads = self.payloads
        payloads.append(payload)
        self.size += len(payload) + MESSAGE_BYTES
        trace = self._caused(cause, cause_size) if cause or self.causes else ""
        if trace or self.traces:
            missing = len(payloads) - 1 - len(self.traces)
            self.traces.extend([""] * missing)
            self.traces.append(trace)
            self.size += len(trace) + TRACE_BYTES * (missing + 1)
        self.open = 0 if self.traces or self.causes else self.room
        return len(payloads) == 1

    def _caused(self, cause: AnyCause, cause_size: int) -> str:
        """Record the cause of the last message, and return its trace."""
        causes = self.causes
        if isinstance(cause, str):
            trace, cause, cause_size = cause, NO_CAUSE, 0
            if not causes:
                return trace
        else:
            if isinstance(cause, bytes):
                trace = ""
                self._serialized = True
            else:
                trace = cause.trace
            if not causes and len(self.payloads) > 1:
                causes.append((NO_CAUSE, len(self.payloads) - 1))
                self.size += cause_bytes(NO_CAUSE)
        if causes and causes[-1][0] is cause:
            causes[-1] = cause, causes[-1][1] + 1
        else:
            causes.append((cause, 1))
            self.size += cause_size or cause_bytes(cause)
        return trace

    def add_request(self, payload: bytes, deadline_ms: int, call: RequestCall) -> bool:
        """Like `add`, for a request without a cause."""
        payloads = self.payloads
        if not payloads or (size := self.size + len(payload) + ENTRY_BYTES) > self.limit or self.traces or self.causes:
            return False
        payloads.append(payload)
        self.deadlines.append(deadline_ms)
        self.calls.append(call)
        self.size = size
        return True

    def add_answer(self, payload: bytes, sequence: int) -> bool:
        """Like `add`, for the reply to request number `sequence`."""
        payloads = self.payloads
        if not payloads or (size := self.size + len(payload) + ENTRY_BYTES) > self.limit:
            return False
        payloads.append(payload)
        self.answers.append(sequence)
        self.size = size
        return True

    def ask(self, payload: bytes, cause: AnyCause, deadline_ms: int, call: RequestCall) -> bool:
        """Like `put`, for a request."""
        self.deadlines.append(deadline_ms)
        self.calls.append(call)
        self.size += DEADLINE_BYTES
        return self.put(payload, cause)

    def answer(self, payload: bytes, sequence: int) -> bool:
        """Like `put`, for the reply to request number `sequence`."""
        self.answers.append(sequence)
        payloads = self.payloads
        payloads.append(payload)
        self.size += len(payload) + (MESSAGE_BYTES + ANSWER_BYTES)
        return len(payloads) == 1

    def add_part(self, payload: bytes, sequence: int, number: int) -> bool:
        """Like `add`, for chunk `number` of the reply to request `sequence`."""
        payloads = self.payloads
        if not payloads or (size := self.size + len(payload) + PART_ENTRY_BYTES) > self.limit:
            return False
        payloads.append(payload)
        self.answers.append(sequence)
        self.parts.append(number)
        self.size = size
        return True

    def begin_part(self, payload: bytes, sequence: int, number: int) -> None:
        """Put the first chunk into an empty batch."""
        self.parts.append(number)
        self.size += PART_BYTES
        self.answer(payload, sequence)

    def absorb(self, other: MessageBatch) -> bool:
        """Take over the replies of another agent of this node, and return whether they fit.

        Both batches must have the same subject, type, declaration and hops.
        """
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

    def plan_frames(self) -> int:
        """Return the most frames into which the batch is split. Call this once, just before the batch is sent."""
        count = len(self.payloads)
        if self.has_one_host is None or self.has_one_host(count):
            return 1
        if self.sharing is not None and self.sharing.may_share(self.calls, self.payloads):
            return ceil(count / SHARED_REQUESTS)
        return SPLIT_FRAMES

    def split(self, max_frames: int = SPLIT_FRAMES) -> Iterator[MessageBatch]:
        """Yield this batch with one share of its requests or events at a time. The caller must `take` each share."""
        payloads, deadlines, calls, count = self.payloads, self.deadlines, self.calls, len(self.payloads)
        traces = self.traces or [""] * count
        causes = [cause for cause, run in self.causes for _ in range(run)] or [NO_CAUSE] * count
        frames = min(count, max_frames)
        self.clear()
        for frame in range(frames):
            for index in range(frame * count // frames, (frame + 1) * count // frames):
                cause = traces[index] if causes[index] is NO_CAUSE else causes[index]
                if calls:
                    self.ask(payloads[index], cause, deadlines[index], calls[index])
                else:
                    self.put(payloads[index], cause)
            yield self

    def take(self, epoch: int, sequence: int, time_us: int) -> tuple[Frame, list[RequestCall]]:
        """Empty the batch. Return its frame, and the calls that wait for replies to its messages, in order."""
        payloads, traces, calls = self.payloads, self.traces, self.calls
        causes: Any = self.causes  # The type checker cannot see that they contain bytes only with `_serialized`.
        if self._serialized:
            causes = SerializedCauses.join(causes, len(payloads))
            self._relayed_burst = len(payloads) > 1
        asking = self.asking
        if asking is not None and calls and calls[0].shared_payload is not None:
            asking = asking._replace(returnable=True)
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
            asking,
            self.parts,
            self.node,
            causes,
            self.declaration,
        )
        self.clear()
        return frame, calls


def joined(lanes: Iterable[MessageBatch]) -> list[MessageBatch]:
    """Return the batches that have messages. Replies of several agents to one node are merged where they fit."""
    left: list[MessageBatch] = []
    first: dict[tuple[str, str, bytes, int, str], MessageBatch] = {}
    for lane in lanes:
        if lane.answers:
            chosen = first.setdefault((lane.subject, lane.type_name, lane.declaration, lane.hops, lane.node), lane)
            if chosen is not lane and chosen.absorb(lane):
                continue
        if lane.payloads:
            left.append(lane)
    return left

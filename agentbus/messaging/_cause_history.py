"""What a node has sent, and what caused it: for ``agentbus why``. Pure.

A node keeps its latest requests, answers and durable events, and live events too where an audit log runs. An entry is a
frame without its payloads, so keeping it costs next to nothing.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import accumulate
from operator import itemgetter
from typing import Any, NamedTuple, Protocol

from ._frames import Head
from ._inbound_message import Inbound
from ._serialization import (
    FAILURE_TYPE,
    NO_CAUSE,
    Cause,
    Credit,
    Frame,
    LastPart,
    Left,
    MessageId,
    Pace,
    Signs,
    as_error,
    full_name,
    to_failure,
)

KEPT = 16_384
"""Messages that a node keeps."""
MOST = KEPT + 1024
"""As many as it may keep until the oldest are forgotten together."""
LONGEST = 500
"""Characters of an error's text."""
STEP = 64
"""Frames that are looked through at a time."""
_OWN = frozenset(map(full_name, (Signs, Left, Credit, Pace)))
"""Messages between nodes, which no handler has sent."""
_SPECIAL = _OWN | {FAILURE_TYPE}
_SIZE = itemgetter(0)
"""The number of messages in a kept frame."""
LEFT_TYPE = full_name(Left)
"""The type of an answer that was not given, or not to its end: nobody waited for it any more."""


class SentMessage(NamedTuple):
    """A message that a node has sent.

    Attributes:
        id: ``sender:epoch:number``.
        type: its full protobuf name.
        subject: where it went.
        at_us: when, microseconds since 1970 by the sender's clock.
        hops: how many messages caused one another before it.
        cause: the id of the message whose handler has sent it; empty for none, or for one without an id.
        first: the id of the first message of the chain; empty if it is this one.
        budget: the name of the budget that pays, and `` of OWNER`` unless that is the sender of the first message;
            empty for none.
        asks: whether it wants an answer.
    """

    id: str
    type: str
    subject: str
    at_us: int
    hops: int
    cause: str
    first: str
    budget: str
    asks: bool


class SentAnswer(NamedTuple):
    """An answer that a node has sent, or would have sent if its requester had waited.

    Attributes:
        id: ``agent:epoch:number``.
        type: its full protobuf name; `LEFT_TYPE` if the requester had stopped waiting.
        at_us: as for messages.
        answers: the request's id without its sender, ``epoch:number``: a node has one counter for all its agents.
        error: of an error, its type and text; else empty.
        parts: of an answer in parts, how many there were; else 0.
    """

    id: str
    type: str
    at_us: int
    answers: str
    error: str
    parts: int


Sent = SentMessage | SentAnswer


class _FrameRecord(NamedTuple):
    """The messages of one frame: its columns without the payloads, and where they went. The payloads of errors, and of
    ends of answers in parts, are in `ends`."""

    size: int
    subject: str
    type: str
    source: str
    epoch: int
    hops: int
    sequence: int
    at_us: int
    asks: bool = False
    causes: Sequence[tuple[Cause, int]] = ()
    answers: Sequence[int] = ()
    sources: Sequence[str] = ()
    ends: Sequence[bytes] = ()


class HeadSource(Protocol):
    """The part of a `Port` that gives a new message its identity."""

    def new_head(self, type_name: str, hops: int) -> Head: ...


def place_of(message_id: str) -> tuple[int, int]:
    """The epoch and the number in an id; (-1, -1) in that of a foreign client's message. They identify a message of a
    node even without its sender."""
    parts = message_id.rsplit(":", 2)
    if len(parts) == 3 and all(part.isascii() and part.isdecimal() and len(part) <= 20 for part in parts[1:]):
        return int(parts[1]), int(parts[2])
    return -1, -1


class CauseHistory:
    """One node's latest messages."""

    __slots__ = ("_count", "_kept")

    def __init__(self) -> None:
        # The values of a `_FrameRecord`, from the first on, the `Head` in one: making one takes longer than all else here.
        self._kept: list[tuple[Any, ...]] = []
        self._count = 0

    def sent_one(self, subject: str, head: Head, answer: int) -> None:
        """Keeps a single request, or the answer to the request of that number."""
        self._kept.append((1, subject, head, False, (), (answer,)) if answer else (1, subject, head, True))
        self._count += 1
        if self._count > MOST:
            self._forget()

    def sent_event(self, subject: str, head: Head) -> None:
        """Keeps a single event without a cause."""
        self._kept.append((1, subject, head))
        self._count += 1
        if self._count > MOST:
            self._forget()

    def sent(self, subject: str, frame: Frame) -> None:
        """Keeps a frame. Of answers in parts only their ends are kept."""
        if frame.parts or frame.type in _SPECIAL:
            self._keep_ends(subject, frame)
            return
        size = len(frame.payloads)
        head = (frame.type, frame.source, frame.epoch, frame.hops, frame.sequence, frame.time_us)
        columns = (bool(frame.deadlines_ms), frame.causes, frame.answers, frame.sources)
        self._kept.append((size, subject, head, *columns))
        self._count += size
        if self._count > MOST:
            self._forget()

    def left(self, port: HeadSource, inbound: Inbound, index: int, parts: int) -> None:
        """Keeps that nobody waited for an agent's answer any more.

        Args:
            port: the agent's.
            inbound, index: the request: its frame, and its place there.
            parts: how many parts of the answer there were.
        """
        if inbound.foreign or not inbound.reply:
            return
        frame = inbound.frame
        head = port.new_head(LEFT_TYPE, frame.hops + 1)
        ends = [LastPart(parts=parts).SerializeToString()]
        self._add(_FrameRecord(1, inbound.inbox, *head, answers=[frame.sequence + index], ends=ends))

    def _add(self, kept: _FrameRecord) -> None:
        self._kept.append((*kept[:2], kept[2:8], *kept[8:]))
        self._count += kept.size
        if self._count > MOST:
            self._forget()

    def _forget(self) -> None:
        """Forgets the oldest frames, except the last one, until at most `KEPT` messages are left."""
        kept, excess = self._kept, self._count - KEPT
        sums = list(accumulate(map(_SIZE, kept[: min(excess, len(kept) - 1)]), initial=0))
        frames = min(bisect_left(sums, excess), len(sums) - 1)
        self._count -= sums[frames]
        del kept[:frames]

    def _keep_ends(self, subject: str, frame: Frame) -> None:
        if frame.type in _OWN:
            return
        head = (subject, frame.type, frame.source, frame.epoch, frame.hops)
        if not frame.parts:
            ends = [*map(_short, frame.payloads)]
            columns = (False, frame.causes, frame.answers, frame.sources, ends)
            self._add(_FrameRecord(len(ends), *head, frame.sequence, frame.time_us, *columns))
            return
        for index, part in enumerate(frame.parts):
            if part == 0:
                columns = (False, (), frame.answers[index : index + 1], frame.sources[index : index + 1])
                end = [frame.payloads[index]]
                self._add(_FrameRecord(1, *head, frame.sequence + index, frame.time_us, *columns, end))

    def _frames(self) -> Iterator[_FrameRecord]:
        for size, subject, head, *columns in tuple(self._kept):
            yield _FrameRecord(size, subject, *head, *columns)

    def about(self, message_id: str) -> Iterator[Sent | None]:
        """The message or answer of that id, the messages that it has caused, and those of the chain that began with it;
        None after each `STEP` frames, so that the caller can let others have their turn. An id without a sender,
        ``:epoch:number``, stands for that of any."""
        epoch, number = place_of(message_id)
        nameless = message_id if message_id.startswith(":") and epoch >= 0 else ""
        for place, kept in enumerate(self._frames(), 1):
            index = number - kept.sequence
            itself = kept.epoch == epoch and 0 <= index < kept.size
            if itself:
                yield _answer(kept, index) if kept.answers else _message(kept, index, _cause(kept.causes, index))
            start = 0
            for cause, count in kept.causes:
                if message_id in (cause.message, cause.first) or (
                    nameless and (cause.message.endswith(nameless) or cause.first.endswith(nameless))
                ):
                    for each in range(start, start + count):
                        if not itself or each != index:
                            yield _message(kept, each, cause)
                start += count
            if not place % STEP:
                yield None

    def answers(self, wanted: Mapping[int, Collection[int]]) -> Iterator[SentAnswer | None]:
        """The answers to these requests, which are numbers by the epoch of the asker's node; None as for `about`."""
        asked: dict[str, Collection[int]] = {}
        for place, kept in enumerate(self._frames(), 1):
            if kept.answers:
                numbers = asked.get(kept.subject)
                if numbers is None:
                    numbers = asked[kept.subject] = wanted.get(_epoch(kept.subject), ())
                if numbers:
                    for index, number in enumerate(kept.answers):
                        if number in numbers:
                            yield _answer(kept, index)
            if not place % STEP:
                yield None


def _short(payload: bytes) -> bytes:
    """The end of an answer, a long error cut."""
    return payload if len(payload) <= LONGEST else to_failure(as_error(payload), 8 * LONGEST).SerializeToString()


def _cause(causes: Sequence[tuple[Cause, int]], index: int) -> Cause:
    for cause, count in causes:
        if index < count:
            return cause
        index -= count
    return NO_CAUSE


def _message(kept: _FrameRecord, index: int, cause: Cause) -> SentMessage:
    own = str(MessageId(kept.source, kept.epoch, kept.sequence + index))
    led = (cause.message, cause.first, "" if cause.budget is None else str(cause.budget))
    return SentMessage(own, kept.type, kept.subject, kept.at_us, kept.hops, *led, kept.asks)


def _answer(kept: _FrameRecord, index: int) -> SentAnswer:
    own = str(MessageId(kept.sources[index] if kept.sources else kept.source, kept.epoch, kept.sequence + index))
    error, parts = "", 0
    if kept.type == FAILURE_TYPE:
        failure = as_error(kept.ends[index])
        error = f"{type(failure).__name__}: {failure}"
    elif kept.ends:
        parts = LastPart.FromString(kept.ends[index]).parts
    return SentAnswer(own, kept.type, kept.at_us, f"{_epoch(kept.subject)}:{kept.answers[index]}", error, parts)


def _epoch(inbox: str) -> int:
    """The epoch of the node whose inbox that is."""
    try:
        return int(inbox.rpartition(".")[2], 16)
    except ValueError:
        return -1

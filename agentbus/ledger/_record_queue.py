"""The bounded queue that turns a node's messages and decisions into audit records.

While the queue is full, senders and handlers wait. Records of messages that cannot wait, such as replies, use a
reserve. Records that exceed the reserve are counted by kind, and one record of kind `lost` reports these counts. Their
messages are not sent.

The chunks of a streaming reply are combined into one record, and a reply's record names the sender of its request.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from hashlib import sha256
from itertools import chain, repeat
from math import inf
from typing import Any, NamedTuple

from .._lowlevel import get_logger
from .._lowlevel.frames import FAILURE_TYPE, Cause, DecisionRecord, Frame, as_error
from .._support._error_attributes import error_attribute
from ..errors import AgentBusError, Busy, LedgerInvalid
from ..users import NO_CLAIM, NO_USER, User, UserClaim, claim_of
from ._codec import SPOKEN, join_parts, payload_user, write_record
from ._merkle_tiles import MAX_ENTRY
from ._model import Keep, Kind, Record
from ._recording_rules import DECISION, Rules
from ._wrapped_messages import WRAPPERS, Original, WrappedMessages

_NO_CAUSE = Cause()

LONGEST_S = 10.0
"""Seconds after which the chunks so far get a record, so that a killed process loses only a few."""
MOST = 1024
"""The maximum number of streaming replies that are collected at a time."""
KEPT = 8192
"""The minimum number of recent requests that are remembered."""
LOSSES = "agentbus.lost"
"""The type of a record of kind `lost`."""
RESERVE = 1 << 18
"""The number of records that a full queue still accepts from senders and handlers that cannot wait."""
FACTS = 600
"""The number of bytes that usually suffices for a record without its payload."""
Taken = tuple[bytes, asyncio.Future[int] | None]
"""A record's bytes, and the future of a caller that waits for it to be durable."""


class BufferedReply:
    """The collected chunks of one streaming reply.

    Attributes:
        subject: The reply subject.
        type: The full protobuf name of the chunks.
        since_us: The time of the first chunk, in microseconds since 1970.
        payloads: The chunks.
        size: Their total size in bytes.
        frame, index: The frame of the reply's latest message, and the message's index in that frame.
        outcome: The type name of the error that ended the reply, or empty.
    """

    __slots__ = ("frame", "index", "outcome", "payloads", "since_us", "size", "subject", "type")

    def __init__(self, subject: str, type_name: str, since_us: int) -> None:
        self.subject = subject
        self.type = type_name
        self.since_us = since_us
        self.payloads: list[bytes] = []
        self.size = 0
        self.frame: Frame
        self.index = 0
        self.outcome = ""


class ReplyCollector:
    """Collects a node's outgoing streaming replies, so that each reply gets one record instead of one for each word."""

    def __init__(self) -> None:
        self._open: dict[tuple[str, int], BufferedReply] = {}

    def __len__(self) -> int:
        return len(self._open)

    def take(self, subject: str, frame: Frame, now_us: int, longest: int) -> Iterator[BufferedReply]:
        """Collect the chunks in a frame, and yield the replies that must be recorded now.

        Args:
            longest: The maximum total size of the chunks in one record, in bytes.
        """
        for index, (request, part) in enumerate(zip(frame.answers, frame.parts, strict=True)):
            key, payload = (subject, request), frame.payloads[index]
            answer = self._open.get(key)
            if answer is not None and (part == 0 or answer.size + len(payload) > longest):
                if part == 0:
                    answer.frame, answer.index = frame, index
                yield self._open.pop(key)
                answer = None
            if part == 0:
                continue
            if answer is None:
                if len(self._open) >= MOST:
                    yield self._open.pop(next(iter(self._open)))
                answer = self._open[key] = BufferedReply(subject, frame.type, now_us)
            answer.payloads.append(payload)
            answer.size += len(payload)
            answer.frame, answer.index = frame, index

    def fail(self, subject: str, frame: Frame) -> Iterator[BufferedReply]:
        """Yield the replies that a frame of errors ends."""
        for index, request in enumerate(frame.answers):
            answer = self._open.pop((subject, request), None)
            if answer is not None:
                answer.frame, answer.index = frame, index
                error = as_error(frame.payloads[index])
                answer.outcome = error_attribute(error, "error_type") or type(error).__name__
                yield answer

    def since(self, before_us: float) -> Iterator[BufferedReply]:
        """Yield the replies that started at or before this time. Their later chunks get separate records."""
        for key in [key for key, answer in self._open.items() if answer.since_us <= before_us]:
            yield self._open.pop(key)


class RequestOrigin(NamedTuple):
    """The sender and the ids of a request.

    Attributes:
        name: The sender's name, or empty if the request was not recorded.
        id: The request's id, without the sender's name if that is unknown.
        first: The id of the first message of its chain; empty if it is not known.
        user: The end user of the request.
    """

    name: str
    id: str
    first: str
    user: UserClaim = NO_CLAIM


class RequestIndex:
    """Remembers the senders of a node's recent requests, because an outgoing reply has only its request's number."""

    def __init__(self) -> None:
        self._old: dict[str, RequestOrigin] = {}
        self._new: dict[str, RequestOrigin] = {}

    def add(self, record: Record) -> None:
        """Remembers the message of a record of kind `received`."""
        if len(self._new) >= KEPT:
            self._old, self._new = self._new, {}
        own = record.message_id
        self._new[own[len(record.peer) :]] = RequestOrigin(record.peer, own, record.first or own, record.user)

    def user_of(self, message_id: str) -> UserClaim:
        """Return the user of a recent request."""
        own = ":" + message_id.partition(":")[2]
        found = self._new.get(own) or self._old.get(own)
        return found.user if found is not None and found.id == message_id else NO_CLAIM

    def of(self, inbox: str, number: int) -> RequestOrigin:
        """Look up a request by its reply inbox and its number."""
        try:
            own = f":{int(inbox.rpartition('.')[2], 16)}:{number}"
        except ValueError:
            return RequestOrigin("", "", "")
        return self._new.get(own) or self._old.get(own) or RequestOrigin("", own, "")


class PendingRecord(NamedTuple):
    """A record that is not encoded yet, with its encoding function and the future of a waiting caller."""

    make: Callable[[Any, Any, Keep], bytes]
    what: Any
    payload: Any
    keep: Keep
    written: asyncio.Future[int] | None


class RecordQueue:
    """Queues the records of one audit log, and defers their encoding until they are written.

    Args:
        rules: What is recorded.
        room: The capacity of the queue, in records.
        whole: For a payload with more bytes than this, only the digest is stored.
        clock: Returns seconds since 1970.

    Attributes:
        lost: The total number of dropped records.
        node: The node's name.
        verify_user: The node's `UserStatements.user`.
        max_entry: The maximum size of a record, in bytes.
        arrived: Set while records are queued.
        idle: Set while all accepted records are durable.
        has_room: Cleared when the queue is full, and set again when it is half empty.
        shut: The error that further records raise after the log has been closed.
        wrapped: Finds the messages for which envelopes and references stand.
    """

    def __init__(self, rules: Rules, *, room: int, whole: int, clock: Callable[[], float]) -> None:
        self.lost = 0
        self.node = ""
        self.verify_user: Callable[[bytes, str, int], User] = lambda _signed, _chain, _sent_us: NO_USER
        self.max_entry = MAX_ENTRY
        self.shut: AgentBusError | None = None
        self.arrived = asyncio.Event()
        self.idle = asyncio.Event()
        self.idle.set()
        self.has_room = asyncio.Event()
        self.has_room.set()
        self.wrapped = WrappedMessages()
        self._rules = rules
        self._room = room
        self._whole = whole
        self._clock = clock
        self._queue: deque[PendingRecord] = deque()
        self._unreported_losses: Counter[str] = Counter()
        self._lost_from_us = 0
        self._answers = ReplyCollector()
        self._askers = RequestIndex()

    def __len__(self) -> int:
        return len(self._queue)

    def now_us(self) -> int:
        """Microseconds since 1970."""
        return int(self._clock() * 1e6)

    def wants(self, kind: Kind, subject: str, type_name: str) -> bool:
        """Whether the rules record such a message at all."""
        return self._rules.keep(kind, subject, type_name) is not Keep.NOTHING

    # -- adding records ------------------------------------------------------------------------------------------------

    def put_received(self, record: Record, payload: bytes, written: asyncio.Future[int] | None) -> None:
        """Like `put`, for a message that a handler receives. The record of the reply will name the message's sender."""
        self._askers.add(record)
        self.put(record, payload, written, reserve=True)

    def put(
        self,
        record: Record,
        payload: bytes = b"",
        written: asyncio.Future[int] | None = None,
        *,
        reserve: bool = False,
    ) -> bool:
        """Adds a record, with as much of its payload as the rules say. Returns whether they record it at all.

        Raises:
            Busy: The queue is full, including its `reserve` if that may be used. The record is counted as lost.
            AgentBusError: The log is closed (`shut`), and the record is counted as lost.
        """
        keep = self._rules.keep(record.kind, record.subject, record.type)
        if keep is Keep.NOTHING:
            return False
        if not self._add(record.kind, PendingRecord(self._entry, record, payload, keep, written), reserve=reserve):
            raise self.refusal()
        return True

    def mark_gap(self) -> None:
        """Add a record of kind `lost` before all others, because the previous process has not stopped cleanly."""
        outcome = "the previous process did not stop cleanly, so its last records may be missing"
        gap = Record(at_us=self.now_us(), kind=Kind.LOST, agent="", node=self.node, type=LOSSES, outcome=outcome)
        self._queue.appendleft(PendingRecord(self._entry, gap, b"", Keep.FACTS, None))
        self.arrived.set()
        self.idle.clear()

    def take_decision(self, decided: DecisionRecord) -> None:
        """Adds a decision about a job. It is encoded later, when it is written."""
        keep = self._rules.keep(Kind.DECIDED, DECISION, DECISION)
        if keep is not Keep.NOTHING:
            self._add(Kind.DECIDED, PendingRecord(self._decision, decided, None, keep, None))

    def take_sent(self, subject: str, frame: Frame, but: str = "") -> None:
        """Adds the messages of a frame that is being sent, except those of one agent."""
        if self._answers and frame.type == FAILURE_TYPE:
            self._add_answers(self._answers.fail(subject, frame))
        if frame.type in WRAPPERS:
            self._take_wrapped(subject, frame, but)
            return
        keep = self._rules.keep(Kind.SENT, subject, frame.type)
        if keep is Keep.NOTHING:
            return
        if frame.parts and frame.type in SPOKEN:
            longest = min(self._whole, self.max_entry - FACTS)
            self._add_answers(self._answers.take(subject, frame, self.now_us(), longest))
            return
        for index, cause in _messages(frame, but):
            self._add(Kind.SENT, PendingRecord(self._sent, (subject, frame, cause), index, keep, None))

    def _take_wrapped(self, subject: str, frame: Frame, but: str) -> None:
        for index, cause in _messages(frame, but):
            original = self.wrapped.original(subject, frame.type, frame.payloads[index])
            if (keep := self._rules.keep(Kind.SENT, subject, original.type)) is not Keep.NOTHING:
                self._add(
                    Kind.SENT, PendingRecord(self._original, (subject, frame, index, cause), original, keep, None)
                )

    def take_begun(self, after_s: float = -inf) -> None:
        """Queue the chunks so far of the streaming replies that started at least `after_s` ago, or by default of
        all."""
        if self._answers:
            self._add_answers(self._answers.since(self.now_us() - after_s * 1e6))

    def last_written(self) -> asyncio.Future[int]:
        """Return a future for the number of the record that was just added without one."""
        written: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._queue[-1] = self._queue[-1]._replace(written=written)
        return written

    def refusal(self) -> AgentBusError:
        """Return the error for a record that was not accepted."""
        return self.shut or Busy(f"{len(self)} records are waiting, because the log is behind. Try again later.")

    def _add_answers(self, answers: Iterable[BufferedReply]) -> None:
        for answer in answers:
            keep = self._rules.keep(Kind.SENT, answer.subject, answer.type)
            self._add(Kind.SENT, PendingRecord(self._answer, answer, None, keep, None))

    def _add(self, kind: Kind, waiting: PendingRecord, *, reserve: bool = True) -> bool:
        if self.shut or len(self._queue) >= self._room + (RESERVE if reserve else 0):
            self.lost += 1
            self._note_loss(kind.value)
            return False
        if not self._queue:
            self.arrived.set()
            self.idle.clear()
        self._queue.append(waiting)
        if len(self._queue) >= self._room:
            self.has_room.clear()
        return True

    def _note_loss(self, kind: str) -> None:
        self._lost_from_us = self._lost_from_us or self.now_us()
        self._unreported_losses[kind] += 1

    # -- taking records ------------------------------------------------------------------------------------------------

    def take(self, count: int) -> list[Taken]:
        """The next records as bytes, at most `count`, each with the future of a waiting caller."""
        taken: list[Taken] = []
        queue = self._queue
        for _ in range(min(count, len(queue))):
            make, what, payload, keep, written = queue.popleft()
            try:
                taken.append((make(what, payload, keep), written))
            except Exception as error:  # One invalid record must not stop the log.
                get_logger("agentbus", node=self.node).error("an invalid record was not logged", error=repr(error))
                self._note_loss("invalid")
                if written is not None and not written.done():
                    written.set_exception(LedgerInvalid(f"the record cannot be encoded: {error}. Check its fields"))
        if self._unreported_losses:
            taken.append((write_record(self._losses()), None))
        if not self._queue:
            self.arrived.clear()
        if len(self._queue) <= self._room / 2:
            self.has_room.set()
        return taken

    def written(self) -> None:
        """Called when the records of the last `take` are durable."""
        if not self._queue:
            self.idle.set()

    def _losses(self) -> Record:
        counts_text = ", ".join(f"{count} {kind}" for kind, count in sorted(self._unreported_losses.items()))
        lost, since = self._unreported_losses.total(), self._lost_from_us
        self._unreported_losses.clear()
        self._lost_from_us = 0
        return Record(
            at_us=since,
            kind=Kind.LOST,
            agent="",
            node=self.node,
            type=LOSSES,
            outcome=f"{lost} not logged: {counts_text}",
        )

    # -- encoding ------------------------------------------------------------------------------------------------------

    def _entry(self, record: Record, payload: bytes, keep: Keep) -> bytes:
        digest = sha256(payload).digest() if payload and keep is not Keep.FACTS else b""
        if keep is Keep.WHOLE and len(payload) <= self._whole:
            entry = write_record(record, len(payload), digest, payload)
            if len(entry) <= self.max_entry:
                return entry
        return write_record(record, len(payload), digest)

    def _decision(self, decided: DecisionRecord, _: None, keep: Keep) -> bytes:
        cause = str(decided.facts.get("message", ""))
        record = Record(
            at_us=decided.at_us,
            kind=Kind.DECIDED,
            agent=decided.agent,
            node=self.node,
            subject=decided.job,
            type=DECISION,
            cause=cause,
            user=self._askers.user_of(cause),
        )
        return self._entry(record, decided.as_json(self.node), keep)

    def _sent(self, sent: tuple[str, Frame, Cause], index: int, keep: Keep) -> bytes:
        subject, frame, cause = sent
        return self._entry(self._record(subject, frame, index, cause), frame.payloads[index], keep)

    def _original(self, sent: tuple[str, Frame, int, Cause], original: Original, keep: Keep) -> bytes:
        record = replace(self._record(*sent), type=original.type)
        if keep is Keep.WHOLE and original.payload:
            return self._entry(record, original.payload, keep)
        return write_record(record, original.size, b"" if keep is Keep.FACTS else original.digest)

    def _answer(self, answer: BufferedReply, _: None, keep: Keep) -> bytes:
        record = self._record(answer.subject, answer.frame, answer.index)
        record = replace(record, type=answer.type, outcome=answer.outcome)
        return self._entry(record, join_parts(answer.type, answer.payloads), keep)

    def _record(self, subject: str, frame: Frame, index: int, led: Cause = _NO_CAUSE) -> Record:
        agent, peer, cause, first = _source(frame, index), "", led.message, led.first
        if frame.answers:
            peer, cause, first, user = self._askers.of(subject, frame.answers[index])
        elif led.user and (known := self.verify_user(led.user, first or str(frame.message_id(index)), frame.time_us)):
            user = claim_of(known)
        else:
            user = payload_user(frame.type, frame.payloads[index])
        return Record(
            at_us=frame.time_us,
            kind=Kind.SENT,
            agent=agent,
            node=self.node,
            peer=peer,
            subject=subject,
            type=frame.type,
            message_id="{}:{}:{}".format(agent, *frame.id_numbers(index)),
            cause=cause,
            first=first,
            user=user,
        )


def _source(frame: Frame, index: int) -> str:
    return frame.sources[index] if frame.sources else frame.source


def _messages(frame: Frame, but: str) -> Iterator[tuple[int, Cause]]:
    """Yield the index and the cause of each message, except for the ends of streams and the messages of one agent."""
    for index, cause in zip(range(len(frame.payloads)), _causes(frame), strict=False):
        if _source(frame, index) != but and not (frame.parts and frame.parts[index] == 0):
            yield index, cause


def _causes(frame: Frame) -> Iterable[Cause]:
    """Yield the cause of each message in a frame, and then `_NO_CAUSE` forever."""
    if not frame.causes:
        return repeat(_NO_CAUSE)
    runs = (repeat(cause, count) for cause, count in frame.causes)
    return chain(chain.from_iterable(runs), repeat(_NO_CAUSE))

"""Publishes a burst of durable messages with two acknowledgements instead of one for each message.

The first message of a burst is stored individually, and the others follow as a fast-ingest batch. The acknowledgements
of the first and the last message give the sequence numbers of all messages, unless another writer used the stream in
between. A burst still costs one sync for each message, so `_write_grouper` may store it as part of a group instead.

Invariants:

* A message is `Stored` only if the server has acknowledged it. Otherwise its sender retries it individually with the
  same id, so it is never stored twice.
* A failed burst suspends batching for a while, so a stream with other writers or a server without batches costs little.
* A lone message does not wait for others.
* Only messages that fit into the upload window are batched, because a failed burst is sent twice.
* A burst in transit does not fail. After `TOGETHER_S`, its senders wait for it with their own deadlines.

Reference: NATS ADR-50, "Fast-ingest Batch Publishing". Tested with nats-server 2.14.0 and 2.15.1.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Callable

from ..._concurrency._backoff import backoff_s
from ...errors import AgentBusError
from .._interface import TOGETHER_S, BatchedWrite, Headers, Stored, UnsequencedMessage
from .._stream_specs import MESSAGE_ID
from ._fast_records import newly_stored
from ._jetstream_api_requests import SWEEP_S, JetStreamTransport, Question, WriteScheduler
from ._upload_queue import OVERHEAD_BYTES, Segment, UploadQueue
from ._write_group import GroupMessage

FEWEST = 4
"""The number of messages in one loop iteration that enables batching for the next iteration."""
MOST = 32
"""The maximum number of messages in a burst. While the server stores one burst, the next is already in transit."""
PAUSE_S = 1.0
"""Seconds for which a failed burst suspends batching. The time doubles with each failure, up to `LONGEST_PAUSE_S`."""
LONGEST_PAUSE_S = 64.0

_STORED = re.compile(
    rb'\{"stream":"([^"\\]+)",(?: ?"domain":"[^"\\]*",)? ?"seq":(\d+)(?:,"batch":"[^"\\]*","count":(\d+))?\}'
)
_FLOW = b'{"type":"ack"'
"""The start of the server's flow control messages."""
_ID = f"NATS/1.0\r\n{MESSAGE_ID}: "
_BEGIN, _GO_ON, _COMMIT = range(3)
_ENDS = tuple(f".{number}.{_BEGIN if number == 1 else _GO_ON}.$FI" for number in range(MOST))
"""The reply subject suffix for each message of a burst, except for the last message."""


def _size(writes: list[BatchedWrite]) -> int:
    return sum([len(write[1]) for write in writes]) + OVERHEAD_BYTES * len(writes)


class _Burst:
    """A burst that awaits its last acknowledgement. Implements `GroupableWrite`.

    Args:
        send: Sends the burst with this name.
        end: Ends the burst with this name, which is stored in the given stream.

    Attributes:
        first: Its first sequence number, or 0 until that is known.
    """

    def __init__(
        self,
        name: str,
        writes: list[BatchedWrite],
        timer: asyncio.TimerHandle,
        sent_s: float,
        send: Callable[[str], None],
        end: Callable[[str, str], None],
    ) -> None:
        self.sent_s = sent_s
        self.segment: Segment | None = None
        self.is_delayed = False  # whether its writes are listed in `BatchPublisher.delayed`
        self.has_ended = False
        self.writes = writes
        self.timer = timer
        self.first = 0
        self.weight = len(writes)
        self.size = _size(writes)
        self._name = name
        self._send = send
        self._end = end

    def is_open(self) -> bool:
        return not self.has_ended

    def messages(self) -> list[GroupMessage]:
        return [(subject, body, f"{_ID}{name}\r\n\r\n".encode(), "") for subject, body, name, _ in self.writes]

    def send_alone(self) -> None:
        self._send(self._name)

    def set_stored(self, stream: str, last: int) -> None:
        if not self.has_ended:
            self.first = last - len(self.writes) + 1
            self._end(self._name, stream)


class BatchPublisher:
    """Batches the durable messages of one transport to one stream. Implements `StoreBatcher`.

    Attributes:
        loop: The event loop on which batches are sent.
        delayed: The future results of the messages whose burst has been open for `TOGETHER_S`, by their ids.
    """

    __slots__ = (
        "_count",
        "_failures",
        "_gathered",
        "_gathered_bytes",
        "_next",
        "_prefix",
        "_resume_s",
        "_scheduler",
        "_under_way",
        "_uploads",
        "_wire",
        "crowded",
        "delayed",
        "loop",
    )

    def __init__(self, wire: JetStreamTransport, uploads: UploadQueue, scheduler: WriteScheduler | None) -> None:
        self.loop = asyncio.get_running_loop()  # looking it up costs a system call
        self._wire = wire
        self._prefix = f"{wire.inbox}.b{secrets.token_hex(6)}"
        self._gathered: list[BatchedWrite] = []
        self._gathered_bytes = 0
        self._uploads = uploads
        self._scheduler = scheduler
        self.delayed: dict[str, asyncio.Future[Stored | UnsequencedMessage]] = {}
        self._under_way: dict[str, _Burst] = {}
        self._next = self._count = 0
        self.crowded = False
        self._failures, self._resume_s = 0, 0.0
        wire.subscribe(f"{self._prefix}.>", self._receive)

    def add(self, subject: str, body: bytes, message_id: str) -> asyncio.Future[Stored | UnsequencedMessage] | None:
        """Add a message to this loop iteration's burst, or return None if the caller must send it individually."""
        if not self._count:
            self.loop.call_soon(self._end_turn)
        self._count += 1
        if not self.crowded:
            return None
        self._gathered_bytes += len(body) + OVERHEAD_BYTES
        if self._gathered_bytes > self._uploads.room:
            self.crowded = False
            self._send_gathered()  # This message must not overtake them.
            return None
        place: asyncio.Future[Stored | UnsequencedMessage] = self.loop.create_future()
        self._gathered.append((subject, body, message_id, place))
        return place

    def add_all(self, writes: list[BatchedWrite]) -> bool:
        """Send messages as bursts now, or return False if the caller must send them individually."""
        if len(writes) < FEWEST or self.loop.time() < self._resume_s or _size(writes) > self._uploads.room:
            return False
        self._send_bursts(writes)
        return True

    def lose(self) -> None:
        """End all bursts in flight, because the connection was lost."""
        for name in list(self._under_way):
            self._end(name)

    def _end_turn(self) -> None:
        self.crowded, self._count = self._count >= FEWEST and self.loop.time() >= self._resume_s, 0
        self._send_gathered()

    def _send_gathered(self) -> None:
        self._gathered_bytes = 0
        gathered, self._gathered = self._gathered, []
        self._send_bursts(gathered)

    def _send_bursts(self, writes: list[BatchedWrite]) -> None:
        for start in range(0, len(writes), MOST):
            self._start(writes[start : start + MOST])

    def _start(self, writes: list[BatchedWrite]) -> None:
        self._next += 1
        name = str(self._next)
        timer = self.loop.call_later(min(SWEEP_S, TOGETHER_S), self._check, name)
        burst = _Burst(name, writes, timer, self.loop.time(), self._send, self._end)
        self._under_way[name] = burst
        if self._scheduler is None:
            self._send(name)
        else:
            self._scheduler.submit(burst)

    def _send(self, name: str) -> None:
        burst = self._under_way[name]
        writes, last = burst.writes, len(burst.writes) - 1
        # The reply subject carries the batch's name, the flow control interval, the gap policy, the message's number
        # and the operation.
        alone = f"{self._prefix}.{name}"
        batch = f"{alone}.{self._prefix[-12:]}{name}.{MOST}.fail"
        questions: list[Question] = [
            (subject, body, batch + end, f"{_ID}{message_id}\r\n\r\n".encode())
            for (subject, body, message_id, _), end in zip(writes, _ENDS, strict=False)
        ]
        subject, body, _, block = questions[last]
        questions[last] = subject, body, f"{batch}.{last}.{_COMMIT}.$FI", block
        subject, body, _, block = questions[0]
        questions[0] = subject, body, alone, block
        try:
            self._wire.ask(questions)
        except AgentBusError:  # each sender gets its own error when it retries individually
            self._end(name)
        else:
            burst.segment = self._uploads.sent(burst.size)

    def _check(self, name: str) -> None:
        """Fail a burst that the server has had for `TOGETHER_S`."""
        burst = self._under_way[name]
        now = self.loop.time()
        if now >= self._uploads.arrival_s(burst.segment) + TOGETHER_S:
            self._fail(name)
            return
        if now >= burst.sent_s + TOGETHER_S and not burst.is_delayed:
            self._delay(burst)
        burst.timer = self.loop.call_later(SWEEP_S, self._check, name)

    def _delay(self, burst: _Burst) -> None:
        """Wake the senders, which alone know their deadlines. Their retries wait for the futures in `delayed`."""
        burst.is_delayed = True
        for index, (subject, body, message_id, place) in enumerate(burst.writes):
            if not place.done():
                place.set_result(UnsequencedMessage(subject, body, message_id, False, burst.sent_s))
                self.delayed[message_id] = self.loop.create_future()
                burst.writes[index] = (subject, body, message_id, self.delayed[message_id])

    def _receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        name = subject[len(self._prefix) + 1 :].partition(".")[0]
        burst = self._under_way.get(name)
        if burst is None or body.startswith(_FLOW):
            return
        ack_match = _STORED.fullmatch(body)
        if ack_match is None:
            self._fail(name)
            return
        more, place, count = len(burst.writes) - 1, int(ack_match[2]), int(ack_match[3] or 0)
        if not count:
            burst.first = place
            if more:
                return
        if count != more:
            self._fail(name)
        elif place - burst.first != more:
            self._fail(name, stored=True)
        else:
            self._end(name, ack_match[1].decode())
            self._failures = 0

    def _fail(self, name: str, *, stored: bool = False) -> None:
        self._resume_s = self.loop.time() + backoff_s(self._failures, PAUSE_S, LONGEST_PAUSE_S)
        self._failures += 1
        self.crowded = False
        self._end(name, stored=stored)

    def _end(self, name: str, stream: str = "", *, stored: bool = False) -> None:
        """Resolve the futures of a burst with sequence numbers in `stream`, or without them if `stream` is empty."""
        burst = self._under_way.pop(name)
        for write in burst.writes if burst.is_delayed else ():
            self.delayed.pop(write[2], None)
        burst.timer.cancel()
        burst.has_ended = True
        if self._scheduler is not None:
            self._scheduler.end(burst, answered=bool(stream) or stored)
        for sequence, (subject, body, message_id, place) in enumerate(burst.writes, burst.first):
            if place.done():
                continue
            if stream:
                place.set_result(newly_stored(stream, sequence))
            else:
                place.set_result(UnsequencedMessage(subject, body, message_id, stored, burst.sent_s))

"""Sends requests to the broker's JetStream API, and matches the replies to them.

All requests share one inbox subscription and one deadline timer. The inbox subjects are unguessable and private to the
connection. Every request ends: with a reply, at its deadline, when the connection is lost, or when the inbox is closed.
No state remains for a request that has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from math import inf
from typing import Protocol

from ..._concurrency._tasks import cancel
from ...errors import ConfigurationError, StorageFailed
from .._interface import Denial, Headers, Receiver, Subscription
from ._connection import NatsConnection
from ._upload_queue import OVERHEAD_BYTES, Outgoing, Upload, UploadQueue
from ._write_costs import BATCH_SYNCS
from ._write_group import BATCH_ID, GroupableWrite, GroupMessage, group_message

SWEEP_S = 0.05
"""Seconds between two checks of the deadlines. A request may exceed its deadline by this time."""
MOST = 65536
"""The maximum number of pending requests. Further requests raise `StorageFailed`."""


ACK = b"+ACK"
"""The payload that acknowledges a job."""
Question = tuple[str, bytes, str, bytes]
"""A request that needs no validation: subject, body, our own reply subject, and encoded headers."""


class JetStreamTransport(Protocol):
    """The part of the transport that the JetStream code uses."""

    @property
    def connected(self) -> bool: ...
    @property
    def congested(self) -> bool: ...
    @property
    def inbox(self) -> str:
        """The prefix of this connection's private subjects."""
        ...

    @property
    def max_payload(self) -> int: ...
    @property
    def clustered(self) -> bool: ...
    @property
    def domain(self) -> str: ...
    @property
    def uplink_hint(self) -> str: ...
    @property
    def makes_streams(self) -> bool:
        """Whether this connection may create streams and delete their messages."""
        ...

    @property
    def shares_syncs(self) -> bool:
        """Whether the messages of an atomic batch share their syncs, if the server syncs at all."""
        ...

    @property
    def keeps_pull_requests(self) -> bool:
        """Whether the broker may serve a pull request after its subscription has ended.

        With identities, requests pass through an account import, which hides the subscription from the other servers
        of a cluster. A delivery for such a request would be repeated only after ``ack_wait_s``.
        """
        ...

    async def until_connected(self, deadline: float) -> None:
        """Wait for a connection. Raises `NotConnected` at the event loop time `deadline`, or `Closed`."""
        ...

    def send(self, subject: str, body: bytes, reply: str = "", headers: Headers | None = None) -> None: ...

    def subscribe(self, subject: str, receiver: Receiver, queue: str = "") -> Subscription: ...

    def ask(self, questions: Sequence[Question]) -> None:
        """Send either all of the requests or none of them. Raises the errors of `send`."""
        ...

    def _current_link(self) -> NatsConnection | None: ...

    def expect_denial(self, subject: str, reply: str) -> None:
        """If the broker denies the next request to `subject`, answer that request with a `Denial`."""
        ...

    def settle(self, subject: str, word: bytes) -> bool:
        """Send a job's settlement. If the transport is disconnected, count that and return False."""
        ...

    def acknowledge(self, subjects: Sequence[str]) -> bool:
        """Send `ACK` to each subject, as `settle` does."""
        ...

    def retire(self, subscription: Subscription, refuse: Receiver, delay_s: float = 0.0) -> None:
        """Unsubscribe after `delay_s`, and pass all further messages to `refuse`."""
        ...

    def note(self, kind: str, text: str, *, error: BaseException | None = None, expected: bool = False) -> None:
        """Count and log a fault. See `FaultLog.note`."""
        ...


class ApiOutcome(Enum):
    """How a request to the broker ended."""

    ANSWERED = "answered"
    NO_RESPONDERS = "no server answers there"
    LATE = "no answer in time"
    LOST = "the link was lost"
    DENIED = "the broker does not allow it"
    CLOSED = "the transport was closed"


@dataclass(frozen=True, slots=True)
class ApiReply:
    """The outcome of a request to the broker, and the body of the reply if there was one."""

    outcome: ApiOutcome
    body: bytes = b""


_LATE, _LOST, _CLOSED = ApiReply(ApiOutcome.LATE), ApiReply(ApiOutcome.LOST), ApiReply(ApiOutcome.CLOSED)
_NOBODY = ApiReply(ApiOutcome.NO_RESPONDERS)


class WriteScheduler(Protocol):
    """Decides when and how the writes to one stream are sent."""

    def submit(self, write: GroupableWrite) -> None: ...

    def end(self, write: GroupableWrite, *, answered: bool) -> None: ...


class _WriteAttempt:
    """A request that stores one message or an atomic batch. Implements `GroupableWrite`."""

    __slots__ = ("_inbox", "_is_batch", "_messages", "_token", "_upload", "size", "weight")

    def __init__(self, inbox: ApiInbox, token: str, messages: Sequence[Outgoing], upload: Upload) -> None:
        self._inbox = inbox
        self._token = token
        self._messages = messages
        self._upload = upload
        self._is_batch = BATCH_ID in (messages[-1][3] or ())
        self.weight = BATCH_SYNCS if self._is_batch else 1
        self.size = sum([len(message[1]) + OVERHEAD_BYTES for message in messages])

    def is_open(self) -> bool:
        return not self._upload.answer.done()

    def messages(self) -> Sequence[GroupMessage] | None:
        converted: list[GroupMessage] = []
        for subject, body, _, headers in self._messages:
            try:
                message = group_message(subject, body, headers or {})
            except ConfigurationError:
                return None
            if message is None:
                return None
            converted.append(message)
        return converted

    def send_alone(self) -> None:
        self._inbox.uploads.submit(self._messages, self._upload)

    def set_stored(self, stream: str, last: int) -> None:
        count = f',"count":{len(self._messages)}' if self._is_batch else ""
        acknowledgement = f'{{"stream":"{stream}","seq":{last}{count}}}'
        self._inbox.answer(self._token, ApiReply(ApiOutcome.ANSWERED, acknowledgement.encode()))


class ApiInbox:
    """The pending requests of one transport to the broker. `uploads` paces the writes among them."""

    __slots__ = ("_listeners", "_loop", "_next", "_prefix", "_sweeper", "_waiting", "_wire", "uploads")

    def __init__(self, wire: JetStreamTransport) -> None:
        self._wire = wire
        self._prefix = f"{wire.inbox}.r."
        self._waiting: dict[str, Upload] = {}
        self._listeners: dict[str, Callable[[ApiReply], None]] = {}
        self.uploads = UploadQueue(wire._current_link, self._send)  # pyright: ignore[reportPrivateUsage]
        self._next = 0
        self._sweeper: asyncio.TimerHandle | None = None
        self._loop: asyncio.AbstractEventLoop | None = None  # looking it up costs a system call
        wire.subscribe(f"{self._prefix}*", self._receive)

    @property
    def waiting(self) -> int:
        """The number of pending requests."""
        return len(self._waiting)

    async def ask(
        self,
        subject: str,
        body: bytes,
        headers: Headers | None,
        until: float,
        token: str = "",
        *,
        optional: bool = False,
        reply_s: float = inf,
        leading: Sequence[Outgoing] = (),
        scheduler: WriteScheduler | None = None,
    ) -> ApiReply:
        """Send a request, and wait until the loop time `until`. Raises `StorageFailed` or the errors of `send`.

        The attempts of one call can share a `token` from `new_token`. With `optional`, a denial is reported even if the
        connection is not limited to a role. The wait also ends `reply_s` after the request has reached the server.
        `leading` has the messages of a batch that precede the request. A write passes through its stream's `scheduler`.
        """
        token = token or self.new_token()
        if optional:
            self._wire.expect_denial(subject, self._prefix + token)
        upload = self._register(token, until, reply_s)
        messages = (*leading, (subject, body, self._prefix + token, headers))
        attempt = None if scheduler is None else _WriteAttempt(self, token, messages, upload)
        answer = None
        try:
            if scheduler is None or attempt is None:
                self.uploads.submit(messages, upload)
            else:
                scheduler.submit(attempt)
            answer = await upload.answer
            return answer
        finally:
            self._waiting.pop(token, None)
            if scheduler is not None and attempt is not None:
                scheduler.end(attempt, answered=answer is not None and answer.outcome is ApiOutcome.ANSWERED)

    def listen(self, receiver: Callable[[ApiReply], None]) -> str:
        """Return a new reply subject. Its first reply is passed to `receiver`, unless `forget` is called before."""
        self._next += 1
        reply = f"{self._prefix}{self._next}"
        self._listeners[reply] = receiver
        return reply

    def forget(self, reply: str) -> None:
        """Ignore any reply to a subject from `listen`."""
        self._listeners.pop(reply, None)

    def answer(self, token: str, reply: ApiReply) -> None:
        """End the pending request with this token, if there is one."""
        waiting = self._waiting.pop(token, None)
        if waiting is not None and not waiting.answer.done():
            waiting.answer.set_result(reply)

    def new_token(self) -> str:
        """Return the last token of a new reply subject. Raises `StorageFailed` if too many requests are pending."""
        if len(self._waiting) >= MOST:
            raise StorageFailed(f"{MOST} messages are already waiting to be stored. Store fewer at once.")
        self._next += 1
        return str(self._next)

    def _send(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        self._wire.send(subject, body, reply, headers)

    def _register(self, token: str, until: float, reply_s: float) -> Upload:
        loop = self._loop
        if loop is None:
            loop = self._loop = asyncio.get_running_loop()
        upload = Upload(loop.create_future(), until, reply_s)
        self._waiting[token] = upload
        if self._sweeper is None:
            self._sweeper = loop.call_later(SWEEP_S, self._sweep, loop.time)
        return upload

    def lose(self) -> None:
        """End all pending requests, because the connection was lost."""
        self._end(_LOST)

    def close(self) -> None:
        """End all pending requests, and stop the timer."""
        self._end(_CLOSED)
        cancel(self._sweeper)
        self._sweeper = None

    def _end(self, answer: ApiReply) -> None:
        self.uploads.reset()
        for upload in self._waiting.values():
            if not upload.answer.done():
                upload.answer.set_result(answer)
        self._waiting.clear()

    def _receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        if isinstance(headers, Denial):
            answer = ApiReply(ApiOutcome.DENIED, headers.get("Nats-Service-Error", "").encode())
        elif headers is not None and not body and headers.get("Status") == "503":
            answer = _NOBODY
        else:
            answer = ApiReply(ApiOutcome.ANSWERED, body)
        if (receiver := self._listeners.pop(subject, None)) is not None:
            receiver(answer)
        else:
            self.answer(subject[len(self._prefix) :], answer)

    def _sweep(self, clock: Callable[[], float]) -> None:
        now = clock()
        link = self._wire._current_link()  # pyright: ignore[reportPrivateUsage]
        lag_s = link.lag_s if link is not None else 0.0  # A large reply that is in transit must not be requested again.
        for upload in self._waiting.values():
            until = min(upload.deadline, self.uploads.arrival_s(upload.segment) + upload.reply_s + lag_s)
            if until <= now and not upload.answer.done():
                upload.answer.set_result(_LATE)
        self._sweeper = None
        if self._waiting:
            self._sweeper = asyncio.get_running_loop().call_later(SWEEP_S, self._sweep, clock)

"""The interface of a transport, and its guarantees.

A `Transport` is one connection to a broker, real or in memory. It carries bytes between subjects and knows nothing of
frames, messages or agents. `agentbus.testing.check_transport` checks an implementation.

Guarantees:

* **Live messages are at most once** and in order per (sender, subject): nothing is buffered while there is no link,
  nothing is sent again, `send` fails at once with `NotConnected`.
* **A receiver is called from the event loop**, synchronously, one message at a time, and must return quickly; an
  exception from it is logged and counted, and harms neither the link nor other receivers.
* **Subscriptions outlive the link**: after a reconnect they are restored before `connected` is true.
* **Missing responders are reported**: a `send` with a `reply` to a subject without subscribers is answered on `reply`
  by an empty body with the header ``Status: 503``, as NATS does.
* **A queue group** gets each message once, at one of its members.
* **A stored message** (`store`) survives until the stream's limits drop it; a consumer delivers it at least once,
  again and again until it is acknowledged or discarded.
* **Compare and set** (`expected`): of any number of writers that expect the same last sequence of a subject, one is
  stored and the others get `Conflict`. A lost acknowledgement never turns a success into a `Conflict`.
* **A batch** (`store_all`) is stored whole, with adjacent sequences, or not at all.
* **Reads** (`last`, `after`, `subjects`) are answered by the stream's leader: they see every write that was
  acknowledged before they were asked. Only compare and set makes a decision on a read safe.
* **A follower** (`follow`) gets every message that the stream keeps, in order, each once, across reconnects.
* **Every wait has a deadline.**
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple, Protocol, runtime_checkable

from ..errors import AgentBusError, Unauthorized
from ..limits import Watcher
from ._stream_specs import (
    MAX_BATCH,
    ConsumerSpec,
    Headers,
    Position,
    Stored,
    StoredMessage,
    StreamLimits,
    StreamSpec,
    StreamState,
    Write,
)

if TYPE_CHECKING:
    from asyncio import Future

__all__ = [
    "MAX_BATCH",
    "NO_RESPONDERS",
    "Confirming",
    "ConsumerSpec",
    "Consumption",
    "Denial",
    "Headers",
    "Inspecting",
    "FrameGuard",
    "Job",
    "JobView",
    "LinkState",
    "LinkWatcher",
    "Opened",
    "Position",
    "Receiver",
    "Repeated",
    "Stored",
    "StoredMessage",
    "StreamLimits",
    "StreamSpec",
    "StreamState",
    "Subscription",
    "Transport",
    "TransportFactory",
    "Write",
]

Receiver = Callable[[str, bytes, str, Headers | None], None]
"""Called with subject, body, reply subject (empty for none) and headers (None for none)."""

NO_RESPONDERS: Headers = {"Status": "503"}


class Denial(dict[str, str]):
    """The headers of an answer by the transport itself, to a message that the broker refused: an error in the headers
    of foreign agents. No other program can make one, so it needs no signature."""


class LinkState(Enum):
    """Where a transport stands."""

    CONNECTING = "connecting"
    CONNECTED = "connected"
    RECONNECTING = "reconnecting"
    CLOSED = "closed"


LinkWatcher = Callable[[LinkState, str], None]
"""Told of each change of state, with the reason; must not raise."""


class Subscription(Protocol):
    """Interest in a subject."""

    def unsubscribe(self) -> None:
        """Ends the interest. No receiver call follows. A second call does nothing."""
        ...

    def drain(self) -> None:
        """Unsubscribes at the broker only. Messages that the broker has already sent are still received. After the next
        `flush`, the receiver is not called any more. A second call does nothing."""
        ...


class Job(Protocol):
    """One delivery of a stored message, to be settled once: by `ack`, `retry` or `discard`.

    A settlement that is lost, or not written yet by a broker that dies, leads to a further delivery, never to a loss.
    Settling a second time does nothing.
    """

    @property
    def subject(self) -> str: ...
    @property
    def body(self) -> bytes: ...
    @property
    def headers(self) -> Headers | None: ...
    @property
    def sequence(self) -> int:
        """The message's number in its stream."""
        ...

    @property
    def attempt(self) -> int:
        """Which delivery this is, from 1."""
        ...

    def ack(self) -> None:
        """Done: never deliver it again."""
        ...

    def retry(self, delay_s: float = 0.0) -> None:
        """Not done: deliver it again, not before `delay_s` seconds."""
        ...

    def discard(self) -> None:
        """Given up: never deliver it again."""
        ...

    def progress(self) -> None:
        """Reports progress: `ack_wait_s` starts again."""
        ...


def identity_of(job: Job) -> Hashable:
    """Identifies a stored message in all its deliveries, also if its stream was made again and counts from 1: its
    number, and the time at which it was stored or, where a transport does not know it, a hash of it. Both are
    in one number, because thousands of remembered tuples would set off the garbage collector."""
    return hash(getattr(job, "stored_at", None) or job.body) << 64 | job.sequence


class JobView:
    """A job that passes all calls to another one. Subclasses override some."""

    __slots__ = ("_job",)

    def __init__(self, job: Job) -> None:
        self._job = job

    @property
    def subject(self) -> str:
        return self._job.subject

    @property
    def body(self) -> bytes:
        return self._job.body

    @property
    def headers(self) -> Headers | None:
        return self._job.headers

    @property
    def sequence(self) -> int:
        return self._job.sequence

    @property
    def attempt(self) -> int:
        return self._job.attempt

    @property
    def stored_at(self) -> object:
        return getattr(self._job, "stored_at", None)

    def ack(self) -> None:
        self._job.ack()

    def retry(self, delay_s: float = 0.0) -> None:
        self._job.retry(delay_s)

    def discard(self) -> None:
        self._job.discard()

    def progress(self) -> None:
        self._job.progress()


class Consumption(Protocol):
    """A running consumer."""

    def stop(self) -> None:
        """Stops pulling. No receiver call follows; jobs that were delivered can still be settled."""
        ...


class Transport(Protocol):
    """One connection to a broker: at most once, ordered per (sender, subject) when live; at least once when stored."""

    @property
    def url(self) -> str:
        """Where it leads, without credentials."""
        ...

    @property
    def connected(self) -> bool:
        """Whether `send` would be accepted now."""
        ...

    @property
    def congested(self) -> bool:
        """Whether too much waits to be written: await `writable` before you send more."""
        ...

    @property
    def max_payload(self) -> int:
        """Bytes: the largest body plus headers that the broker takes."""
        ...

    async def connect(self, *, timeout_s: float = 5.0, watcher: LinkWatcher | None = None) -> None:
        """Connects. From then on the link is kept up until `close`.

        Raises:
            NotConnected: no broker answered in time. The text names the address and the remedy.
            Unauthorized: the broker refused the credentials.
            ServerFailed: an embedded server could not be started.
        """
        ...

    def send(self, subject: str, body: bytes, reply: str = "", headers: Headers | None = None) -> None:
        """Sends one live message; returns at once.

        Raises:
            NotConnected: no link now.
            PayloadTooLarge: body plus headers exceed `max_payload`; the link is untouched.
            Closed: after `close`.
        """
        ...

    def hold(self) -> None:
        """Several messages will be sent before this turn of the event loop ends: they may go with one write then."""
        ...

    async def writable(self, *, timeout_s: float = 5.0) -> None:
        """Waits until `congested` is false. Raises `NotConnected` when the link is lost or the time is over."""
        ...

    def subscribe(self, subject: str, receiver: Receiver, queue: str = "") -> Subscription:
        """Listens on a subject or pattern, as a member of a queue group if one is named.

        Can be called while there is no link. Raises `SubjectError` and, after `close`, `Closed`.
        """
        ...

    async def flush(self, *, timeout_s: float = 5.0) -> None:
        """Returns when the broker has seen everything sent and subscribed before, and all it had delivered to this
        connection by then has been received. Raises `NotConnected`."""
        ...

    async def ensure_stream(self, spec: StreamSpec, *, timeout_s: float = 5.0) -> None:
        """Makes the stream, or changes its limits where they differ. Raises `StorageFailed`, `NotConnected`."""
        ...

    async def store(
        self,
        subject: str,
        body: bytes,
        *,
        message_id: str,
        headers: Headers | None = None,
        expected: int | None = None,
        among: str = "",
        ttl_s: float | None = None,
        timeout_s: float = 5.0,
    ) -> Stored:
        """Publishes to a stream; returns when the stream has acknowledged it. Tries again, with the same
        `message_id`, until the time is over, also across a reconnect.

        Args:
            subject: where to.
            body: bytes.
            message_id: a second message of this id is not stored again (`StreamLimits.duplicate_window_s`).
            headers: names that begin with ``Nats-`` belong to the broker.
            expected: the sequence of the subject's last message, 0 if it has none: stored only if that is so. None:
                stored in any case.
            among: a pattern; `expected` is then of the newest message that it matches, in place of the subject's: so
                writers of different subjects are held apart.
            ttl_s: whole seconds, at least 1, after which the stream drops it; needs `StreamSpec.message_ttl`.
            timeout_s: seconds; losing a stream's leader takes up to 10.

        Raises:
            Conflict: the subject's last message has another sequence than `expected`; nothing was stored.
            StorageFailed: refused, or not acknowledged in time.
            ConfigurationError: a `ttl_s` that is not whole, or `among` without `expected`.
            PayloadTooLarge: as `send`.
            Closed: after `close`.
        """
        ...

    async def store_all(
        self, writes: Sequence[Write], *, message_id: str, timeout_s: float = 5.0
    ) -> tuple[Stored, ...]:
        """Stores a batch in one stream (of `StreamSpec.batches`), whole or not at all. Tries again as `store` does.

        Args:
            writes: 1 to `MAX_BATCH`, each subject at most once.
            message_id: the batch's id; two batches of one id are one.
            timeout_s: seconds.

        Returns:
            An acknowledgement for each of `writes`, with adjacent sequences.

        Raises:
            Conflict: one of the `expected` is not so; nothing was stored.
            StorageFailed: refused (nothing was stored), or not acknowledged in time (all of it, or nothing, may be).
            PayloadTooLarge: one of them is.
            ConfigurationError: no writes, too many, or a subject twice.
            Closed: after `close`.
        """
        ...

    async def last(self, stream: str, subject: str, *, timeout_s: float = 5.0) -> StoredMessage | None:
        """The newest message whose subject the pattern `subject` matches, or None. Tries again until the time is over.

        Raises `StorageFailed` (no such stream, or no answer in time) and `Closed`, as `after`, `subjects` and `purge`.
        """
        ...

    async def after(self, stream: str, subject: str, sequence: int, *, timeout_s: float = 5.0) -> StoredMessage | None:
        """The oldest message with a sequence above `sequence` whose subject the pattern matches, or None."""
        ...

    async def subjects(self, stream: str, pattern: str, *, timeout_s: float = 5.0) -> Mapping[str, int]:
        """How many messages the stream keeps of each subject that the pattern matches, in the subjects' order."""
        ...

    async def purge(self, stream: str, subject: str, *, before: int | None = None, timeout_s: float = 5.0) -> int:
        """Drops the messages whose subject the pattern matches, with sequences below `before` if given; returns their
        number. They do not count for `expected` any more. If a purge fails, its outcome is unknown; it can be repeated
        safely."""
        ...

    async def follow(
        self,
        stream: str,
        filters: Sequence[str],
        receiver: Callable[[StoredMessage], None],
        *,
        after: int | None = None,
        timeout_s: float = 5.0,
    ) -> Consumption:
        """Calls `receiver` with the stored messages of the stream and with all later ones, in order, each once, without
        gaps or repetitions across reconnects. There are no acknowledgements: the caller keeps its own position.

        Args:
            stream: the stream's name.
            filters: patterns of subjects, none of which may overlap another.
            receiver: called from the event loop; must return quickly.
            after: begin with the first sequence above this. None: begin with the newest message of each subject; if
                the link is lost before all of these have come, older ones that are kept may come too.
            timeout_s: seconds.

        Raises:
            StorageFailed: no such stream, or no answer in time.
            Closed: after `close`.
        """
        ...

    async def consume(
        self, spec: ConsumerSpec, receiver: Callable[[Job], None], *, timeout_s: float = 5.0
    ) -> Consumption:
        """Begins to consume; makes the consumer if it is not there. Goes on across reconnects.

        Raises:
            StorageFailed: no such stream, or a consumer of this name has other filters.
            NotConnected: no link within the time.
        """
        ...

    async def close(self, *, timeout_s: float = 1.0) -> None:
        """Writes what is pending, within `timeout_s`, and closes; never raises. A second call does nothing."""
        ...


def _as_nobody_else(name: str) -> bool:
    return False


class Opened(NamedTuple):
    """The result of the check of a frame that a guard has accepted.

    Attributes:
        source, epoch: the signer, and the epoch of its node.
        number: its number among the frames of this sender, epoch and subject, from 1.
        skipped: live frames just before it that had not come when it did.
        late: whether a later live one had come before.
        key: the public key that signed it.
        speaks_as: returns whether the signer may send under a name: a frame can have the answers of several agents.
        issued_us: the time of the signature, microseconds since 1970, by the clock of its sender.
        role: the role that its sender is enrolled for; empty where there are none.
        unheard: None for an accepted frame. For a sender whose frames are ignored and only sampled: the number of its
            frames since the last sample, and the seconds since then.
    """

    source: str
    epoch: int
    number: int
    skipped: int = 0
    late: bool = False
    key: bytes = b""
    speaks_as: Callable[[str], bool] = _as_nobody_else
    issued_us: int = 0
    role: str = ""
    unheard: tuple[int, float] | None = None


class Repeated(Unauthorized):
    """A durable frame that was handled before, or stands in the log twice: nothing is lost by leaving it out."""


class FrameGuard(Protocol):
    """Protects frames: signs them, encrypts them, or both. Implemented by an identity.

    Attributes:
        watcher: decides which senders are refused unread, and is notified of violations; set by the node.
    """

    watcher: Watcher | None

    @property
    def overhead(self) -> int:
        """The most bytes that the protection adds to a frame."""
        ...

    def begin(self, transport: Transport, *, realm: str, node: str, clock_us: Callable[[], int]) -> None:
        """A node begins to hear. Raises `ConfigurationError` when the guard is not for it."""
        ...

    def end(self) -> None:
        """The node has ended."""
        ...

    def vouch(self, name: str) -> None:
        """Raises `Unauthorized` when the node may not speak in that name now."""
        ...

    def seal(self, body: bytes, *, subject: str, reply: str, source: str, epoch: int, durable: bool) -> bytes:
        """The bytes to send in place of `body`. Raises `Unauthorized` as `vouch`."""
        ...

    def open(self, sealed: bytes, *, subject: str, reply: str, ear: str, durable: bool) -> tuple[bytes, Opened]:
        """Verifies a frame for `subject`; returns its `body` and the result of the check. Raises `Unauthorized` if it
        can't be trusted.

        Args:
            ear: the listener: a frame may come to a node once for each listener.
            durable: whether it comes from the log. Then `claim` decides whether it is new.
        """
        ...

    def claim(self, consumer: str, opened: Opened, job: Job, then: Callable[[Job, AgentBusError | None], None]) -> None:
        """Decides whether a durable frame is new to a consumer, or delivered again. `then` is called later, in the
        order of the calls, with the job to handle, or with an error: `Repeated`, or `Unauthorized` for a frame that
        must never be handled."""
        ...


@runtime_checkable
class Restricted(Protocol):
    """A transport that says whether it may make, change and purge streams. Others may."""

    makes_streams: bool


@runtime_checkable
class Confirming(Protocol):
    """A transport that knows how much of what was sent its broker has confirmed."""

    @property
    def unconfirmed(self) -> int:
        """Messages that were written to links which were then lost, and that the broker had not confirmed: at most so
        many did not reach it."""
        ...

    def count_by(self, sent: Callable[[], int]) -> None:
        """Counts messages as `sent` does, which returns how many were sent so far; by default whole frames."""
        ...


@runtime_checkable
class Inspecting(Protocol):
    """A transport that also tells how full a stream is, and deletes single messages. Nodes do without, if need be."""

    async def stream_state(self, stream: str, *, timeout_s: float = 5.0) -> StreamState:
        """The present state of the stream. Raises `StorageFailed`, `Unauthorized`, `Closed`, as the others."""
        ...

    async def consumer_position(self, stream: str, consumer: str, *, timeout_s: float = 5.0) -> Position:
        """Where the consumer stands."""
        ...

    async def delete_message(self, stream: str, sequence: int, *, timeout_s: float = 5.0) -> bool:
        """Deletes one message; false when there is none of that number."""
        ...


TOGETHER_S = 1.0
"""Seconds after which it is known what has become of messages that were stored together."""


class Unplaced(NamedTuple):
    """A message that was stored with others, and whose place is not known.

    Attributes:
        subject, body, message_id: as for `Transport.store`, which takes it again under this id.
        stored: whether it is in the stream; otherwise it may be.
        sent_s: when it was sent, by the event loop.
    """

    subject: str
    body: bytes
    message_id: str
    stored: bool
    sent_s: float


class Together(Protocol):
    """Stores messages to one stream that are published in one turn of the event loop together.

    Attributes:
        crowded: whether `add` takes messages now, because there were several in the last turn.
    """

    crowded: bool

    def add(self, subject: str, body: bytes, message_id: str) -> Future[Stored | Unplaced] | None:
        """Stores a message at the end of this turn; None: store it by itself. `message_id` must be printable."""
        ...


@runtime_checkable
class Gathering(Protocol):
    """A transport that can store messages together. Nodes do without, if need be."""

    def together(self, subject: str) -> Together | None:
        """What stores messages to that subject together; None if its stream is not one for that, or not known yet."""
        ...


TransportFactory = Callable[[], Awaitable[Transport]]
"""Makes one more connection, already connected, to one broker that all of them share."""

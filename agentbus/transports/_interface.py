"""The interface of a transport, and its guarantees.

A `Transport` is one connection to a real or in-memory broker. It carries bytes between subjects, and knows nothing
about frames, messages or agents. `agentbus.testing.check_transport` tests an implementation against these guarantees:

* **Live messages are delivered at most once**, in order for each sender and subject. Nothing is buffered or resent.
  While the transport is disconnected, `send` raises `NotConnected` at once.
* **Receivers are called on the event loop**, synchronously and with one message at a time, and must return quickly. An
  exception in a receiver is logged and counted, and affects neither the connection nor other receivers.
* **Subscriptions survive reconnects.** They are restored before `connected` becomes true.
* **Missing responders are reported.** If a `send` with a `reply` subject has no subscriber, `reply` receives an empty
  body with the header ``Status: 503``, as in NATS.
* **A queue group** receives each message once, at one of its members.
* **A stored message** (`store`) remains until the stream's limits drop it. A consumer delivers it at least once, and
  redelivers it until it is acknowledged or discarded.
* **Compare-and-set** (`expected`) has one winner. If several writers expect the same last sequence of a subject, one
  write is stored and the others raise `Conflict`. A lost acknowledgement never turns a success into a `Conflict`.
* **A batch** (`store_all`) is stored atomically, with consecutive sequence numbers.
* **Reads** (`last`, `after`, `subjects`) go to the stream's leader, and see every write that was acknowledged before
  the read started. In a cluster, a deposed leader can still answer with older messages, so a decision based on a read
  is safe only with compare-and-set or with `ConfirmedReading`.
* **A follower** (`follow`) receives every retained message once and in order, even across reconnects. After the broker
  was restored from a backup, sequence numbers start again from a lower number.
* **Every wait has a deadline.**
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple, Protocol, runtime_checkable

from .._support._storage_defaults import STORAGE_S
from ..errors import AgentBusError, Unauthorized
from ..limits import Watcher
from ._extensions import extensions_of
from ._stream_specs import (
    MAX_BATCH,
    ConsumerSpec,
    DetailedPosition,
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
    "FrameGuard",
    "Headers",
    "Inspecting",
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
"""Called with the subject, the body, the reply subject (or an empty string) and the headers (or None)."""

NO_RESPONDERS: Headers = {"Status": "503"}


class Denial(dict[str, str]):
    """The error headers of the reply that a transport generates locally when the broker rejects a message.

    They have the format of a plain NATS client's error. No other program can create this type, so it needs no
    signature.
    """


class LinkState(Enum):
    """The connection state of a transport."""

    CONNECTING = "connecting"
    CONNECTED = "connected"
    RECONNECTING = "reconnecting"
    CLOSED = "closed"


LinkWatcher = Callable[[LinkState, str], None]
"""Called with the new state and the reason on each state change. It must not raise."""


class Subscription(Protocol):
    """An active subscription to a subject or pattern."""

    def unsubscribe(self) -> None:
        """End the subscription. The receiver is not called again. A second call does nothing."""
        ...

    def drain(self) -> None:
        """Unsubscribe at the broker, but still receive the messages that the broker has already sent.

        After the next `flush`, the receiver is not called again. A second call does nothing.
        """
        ...


class Job(Protocol):
    """One delivery of a stored message to a consumer. It is unrelated to the jobs that agents bid for.

    *Settle* each delivery once, with `ack`, `retry` or `discard`. Further calls do nothing. If the broker does not
    record the call, the message is delivered again.
    """

    @property
    def subject(self) -> str: ...
    @property
    def body(self) -> bytes: ...
    @property
    def headers(self) -> Headers | None: ...
    @property
    def sequence(self) -> int:
        """The sequence number of the message in its stream."""
        ...

    @property
    def attempt(self) -> int:
        """The number of this delivery, starting at 1."""
        ...

    def ack(self) -> None:
        """Acknowledge the message, so that it is not delivered again."""
        ...

    def retry(self, delay_s: float = 0.0) -> None:
        """Request another delivery after at least `delay_s` seconds."""
        ...

    def discard(self) -> None:
        """Give up on the message, so that it is not delivered again."""
        ...

    def progress(self) -> None:
        """Report that the message is still being handled, which restarts the `ConsumerSpec.ack_wait_s` timer."""
        ...


def identity_of(job: Job) -> Hashable:
    """Return a key that identifies a stored message across all its deliveries.

    A recreated stream counts from 1 again, so the key combines the sequence number with the storage time, or with a
    hash of the body if the transport does not know that time. The key is a single int, because thousands of retained
    tuples would trigger the garbage collector.
    """
    return hash(getattr(job, "stored_at", None) or job.body) << 64 | job.sequence


def storage_time_s(job: Job) -> float:
    """Return the Unix time at which the broker stored a message, or 0 if a custom transport does not report it."""
    return getattr(job, "stored_s", 0.0)


def address_of(job: Job) -> str:
    """Return the argument for `Redelivering.redeliver`, or an empty string if a custom transport has none."""
    return getattr(job, "address", "")


class JobView:
    """A `Job` that delegates to another job, for subclasses that override some of its methods."""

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

    @property
    def is_retried_letter(self) -> bool:
        return getattr(self._job, "is_retried_letter", False)

    @property
    def stored_s(self) -> float:
        return storage_time_s(self._job)

    @property
    def address(self) -> str:
        return address_of(self._job)

    def ack(self) -> None:
        self._job.ack()

    def retry(self, delay_s: float = 0.0) -> None:
        self._job.retry(delay_s)

    def discard(self) -> None:
        self._job.discard()

    def progress(self) -> None:
        self._job.progress()


class Consumption(Protocol):
    """A handle for stopping the deliveries that `Transport.consume` or `Transport.follow` has started."""

    def stop(self) -> None:
        """Stop pulling messages.

        The receiver is not called again, but you can still settle a `Job` that was delivered.
        """
        ...


class Transport(Protocol):
    """One connection to a broker.

    `send` delivers *live* messages at most once, in order for each sender and subject. `store` writes to a *stream*, an
    ordered log on the broker, which delivers at least once.
    """

    @property
    def url(self) -> str:
        """The broker's URL, without credentials."""
        ...

    @property
    def connected(self) -> bool:
        """Whether `send` would be accepted now."""
        ...

    @property
    def congested(self) -> bool:
        """Whether the write buffer is full. If it is, await `writable` before you send more."""
        ...

    @property
    def max_payload(self) -> int:
        """The broker's limit on the size of a body plus its headers, in bytes."""
        ...

    async def connect(self, *, timeout_s: float = 5.0, watcher: LinkWatcher | None = None) -> None:
        """Connect to the broker. The transport then reconnects automatically until `close`.

        Raises:
            NotConnected: No broker responded in time. The message names the address and the remedy.
            Unauthorized: The broker rejected the credentials.
            ServerFailed: An embedded server could not be started.
        """
        ...

    def send(self, subject: str, body: bytes, reply: str = "", headers: Headers | None = None) -> None:
        """Send one live message without waiting.

        Raises:
            NotConnected: The transport is disconnected.
            PayloadTooLarge: The body and headers exceed `max_payload`. The connection is not affected.
            Closed: The transport is closed.
        """
        ...

    def hold(self) -> None:
        """Announce that more messages follow in this loop iteration, so that the transport can write them together."""
        ...

    async def writable(self, *, timeout_s: float = 5.0) -> None:
        """Wait until `congested` is false. Raises `NotConnected` on a disconnect or a timeout."""
        ...

    def subscribe(self, subject: str, receiver: Receiver, queue: str = "") -> Subscription:
        """Subscribe to a subject or pattern, as a member of the queue group `queue` if that is given.

        This also works while the transport is disconnected. Raises `SubjectError`, or `Closed` after `close`.
        """
        ...

    async def flush(self, *, timeout_s: float = 5.0) -> None:
        """Wait for a round trip to the broker.

        The broker has then processed this connection's earlier messages and subscriptions, and all that it had sent has
        arrived. Raises `NotConnected`.
        """
        ...

    async def ensure_stream(self, spec: StreamSpec, *, timeout_s: float = STORAGE_S) -> None:
        """Create the stream, or update its limits if they differ. Raises `StorageFailed` or `NotConnected`."""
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
        timeout_s: float = STORAGE_S,
    ) -> Stored:
        """Publish to a stream, and wait for the stream's acknowledgement.

        The message is retried with the same `message_id` until the timeout, even across a reconnect.

        Args:
            message_id: The id for deduplication within `StreamLimits.duplicate_window_s`.
            headers: Names that start with ``Nats-`` are reserved.
            expected: Store the message only if the subject's last message has this sequence number. Use 0 for a subject
                without messages, and None to store unconditionally.
            among: A subject pattern whose newest message is compared with `expected`, so that writes to different
                subjects can conflict.
            ttl_s: The time to live in whole seconds, at least 1. It requires `StreamSpec.message_ttl`.
            timeout_s: The default covers two elections of a stream's leader.

        Raises:
            Conflict: The last sequence number is not `expected`. Nothing was stored.
            StorageFailed: The message was rejected, or not acknowledged in time.
            ConfigurationError: `ttl_s` is not a whole number, or `among` is given without `expected`.
            PayloadTooLarge, Closed: As for `send`.
        """
        ...

    async def store_all(
        self, writes: Sequence[Write], *, message_id: str, timeout_s: float = STORAGE_S
    ) -> tuple[Stored, ...]:
        """Store several messages atomically in one stream.

        The stream needs `StreamSpec.batches`. Retries and deduplication work as in `store`.

        Args:
            writes: From 1 to `MAX_BATCH` messages, each with a different subject.

        Returns:
            One acknowledgement for each write, with consecutive sequence numbers.

        Raises:
            Conflict, StorageFailed, PayloadTooLarge, Closed: As for `store`. After a timeout, either all or none of the
                batch is stored.
            ConfigurationError: The batch is empty, is too long, or repeats a subject.
        """
        ...

    async def last(self, stream: str, subject: str, *, timeout_s: float = STORAGE_S) -> StoredMessage | None:
        """Return the newest message that matches the pattern `subject`, or None. Retries until the timeout.

        Like `after`, `subjects` and `purge`, this raises `StorageFailed` if the stream does not exist or does not
        respond in time, and `Closed` after `close`.
        """
        ...

    async def after(
        self, stream: str, subject: str, sequence: int, *, timeout_s: float = STORAGE_S
    ) -> StoredMessage | None:
        """Return the oldest message after `sequence` that matches the pattern `subject`, or None."""
        ...

    async def subjects(self, stream: str, pattern: str, *, timeout_s: float = STORAGE_S) -> Mapping[str, int]:
        """Return the number of retained messages for each subject that matches the pattern, sorted by subject."""
        ...

    async def purge(self, stream: str, subject: str, *, before: int | None = None, timeout_s: float = STORAGE_S) -> int:
        """Delete the messages that match the pattern `subject`, and return their number.

        `before` limits this to lower sequence numbers. The `expected` check of `store` ignores deleted messages. A
        failed purge has an unknown outcome, but is safe to repeat.
        """
        ...

    async def follow(
        self,
        stream: str,
        filters: Sequence[str],
        receiver: Callable[[StoredMessage], None],
        *,
        after: int | None = None,
        timeout_s: float = STORAGE_S,
    ) -> Consumption:
        """Call `receiver` with the stored messages of a stream, and then with each new message.

        Messages arrive in order, without gaps or duplicates, even across reconnects. There are no acknowledgements, so
        the caller must track its own position.

        Args:
            filters: Subject patterns, which must not overlap.
            receiver: Called on the event loop. It must return quickly.
            after: Start after this sequence number. With None, start with the newest message of each subject. If the
                connection is lost before all of those have arrived, older retained messages may arrive too.

        Raises:
            StorageFailed, Closed: As for `last`.
        """
        ...

    async def consume(
        self, spec: ConsumerSpec, receiver: Callable[[Job], None], *, timeout_s: float = STORAGE_S
    ) -> Consumption:
        """Call `receiver` with a `Job` for each message of the consumer `spec`.

        The consumer is created if it does not exist. Deliveries continue across reconnects.

        Raises:
            StorageFailed: The stream does not exist, or a consumer with this name has different filters.
            NotConnected: The transport did not connect in time.
        """
        ...

    async def close(self, *, timeout_s: float = 1.0) -> None:
        """Write pending data for up to `timeout_s`, and close. This never raises, and a second call does nothing."""
        ...


def _as_nobody_else(name: str) -> bool:
    return False


class Opened(NamedTuple):
    """The verified metadata of a frame that a `FrameGuard` has accepted.

    Attributes:
        source: The name of the sender that signed the frame.
        epoch: The `Context.epoch` of the sender's node.
        number: As for `Delivery`.
        skipped: As for `Delivery`.
        late: As for `Delivery`.
        key: The public key that signed the frame.
        speaks_as: Returns whether the signer may send under a name. One frame can hold the replies of several agents.
        issued_us: The time of the signature by the sender's clock, in microseconds since 1970.
        role: The role for which the sender is enrolled, or empty if the realm has no roles.
        unheard: None, unless the frame is an occasional sample from an ignored sender. It is then ``(frames, seconds)``
            since the previous sample.
        node: The node for which `key` is enrolled, or empty if the guard does not bind keys to nodes.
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
    node: str = ""


class Repeated(Unauthorized):
    """A durable frame was already handled, or appears twice in the stream. It can be skipped without loss."""


class EventBeforeStart(Unauthorized):
    """A live event was signed before this node started. Usually, it was merely in transit at that time."""


class ExpiredFrame(Unauthorized):
    """A durable frame was stored too long after it was signed."""


class FrameGuard(Protocol):
    """The interface of an object that signs a node's frames, encrypts them, or both.

    A *frame* is the unit that is sent over the network, and holds one or more messages. An identity provides an
    implementation, `agentbus.security.Guard`.

    Attributes:
        watcher: Receives the senders' violations, and decides whose frames are dropped unread. The node sets this
            attribute.
    """

    watcher: Watcher | None

    @property
    def overhead(self) -> int:
        """The maximum number of bytes that `seal` adds to a frame."""
        ...

    def begin(self, transport: Transport, *, realm: str, node: str, clock_us: Callable[[], int]) -> None:
        """Called when a node starts to receive. Raises `ConfigurationError` if the guard is not for that node."""
        ...

    def end(self) -> None:
        """Called when the node has stopped."""
        ...

    def vouch(self, name: str) -> None:
        """Raise `Unauthorized` if the node may not currently use `name` as the sender of a message."""
        ...

    def seal(self, body: bytes, *, subject: str, reply: str, source: str, epoch: int, durable: bool) -> bytes:
        """Return the signed or encrypted bytes to send instead of `body`. Raises `Unauthorized`, as `vouch` does."""
        ...

    def open(self, sealed: bytes, *, subject: str, reply: str, ear: str, durable: bool) -> tuple[bytes, Opened]:
        """Verify a frame that arrived on `subject`, and return its body and metadata.

        Raises `Unauthorized` if the frame is not trusted.

        Args:
            ear: Identifies the subscription. A node may receive the same frame once for each subscription.
            durable: Whether the frame comes from a stream. If it does, `claim` decides whether it is new.
        """
        ...

    def claim(self, consumer: str, opened: Opened, job: Job, then: Callable[[Job, AgentBusError | None], None]) -> None:
        """Check whether a durable frame is new to a consumer.

        The result is reported later by calling ``then(job, error)``, in the order of the `claim` calls. `error` is None
        if the job should be handled, `Repeated` for a duplicate, and `Unauthorized` for a frame that must never be
        handled.
        """
        ...


def open_stored(guard: FrameGuard, sealed: bytes, subject: str, stored_s: float) -> tuple[bytes, Opened]:
    """Verify a durable frame. The time since the Unix time `stored_s` does not count, except for a custom guard."""
    if (open_at := getattr(guard, "_open_stored", None)) is not None:
        return open_at(sealed, subject, stored_s)
    return guard.open(sealed, subject=subject, reply="", ear="", durable=True)


@runtime_checkable
class SignatureSharing(Protocol):
    """An optional interface of guards that can cover several durable frames with one signature."""

    def seal_all(self, frames: Sequence[tuple[bytes, str, str]], *, epoch: int) -> list[bytes]:
        """Like `FrameGuard.seal`, for durable frames, each given as its body, subject and sender."""
        ...


@runtime_checkable
class ConfirmedReading(Protocol):
    """An optional interface of transports that can rule out an answer from a deposed leader."""

    async def last_confirmed(self, stream: str, subject: str, *, timeout_s: float = STORAGE_S) -> StoredMessage | None:
        """Like `Transport.last`, but raise `StorageFailed` unless a majority of the stream's servers confirms it."""
        ...


def makes_streams(transport: Transport) -> bool:
    """Return whether the node may create streams. In a realm with identities, most roles may not."""
    return extensions_of(transport).makes_streams


def has_role(transport: Transport) -> bool:
    """Return whether the connection is limited to a role, as in a realm with identities."""
    return extensions_of(transport).has_role


def has_custom_permissions(transport: Transport) -> bool:
    """Return whether the broker may apply permissions that agentbus has not generated, and so does not know."""
    return extensions_of(transport).has_custom_permissions


async def last_confirmed(
    transport: Transport, stream: str, subject: str, *, timeout_s: float = STORAGE_S
) -> StoredMessage | None:
    """Read a message on which agentbus acts. A custom transport without `ConfirmedReading` must have no stale reads."""
    read = getattr(transport, "last_confirmed", transport.last)
    return await read(stream, subject, timeout_s=timeout_s)


@runtime_checkable
class Confirming(Protocol):
    """A transport that tracks how many sent messages its broker has confirmed."""

    @property
    def unconfirmed(self) -> int:
        """The number of messages that were unconfirmed when a connection was lost. At most this many were lost."""
        ...

    def count_by(self, sent: Callable[[], int]) -> None:
        """Count messages with `sent`, which returns the number sent so far. By default, whole frames are counted."""
        ...


@runtime_checkable
class FlushNotifying(Protocol):
    """A transport whose `flush` also covers the messages that its user has not passed to it yet."""

    def before_flush(self, send_waiting: Callable[[], None]) -> None:
        """Call `send_waiting` at the start of each `flush`. It replaces any earlier callback."""
        ...


@runtime_checkable
class Inspecting(Protocol):
    """An optional interface of transports that report the state of streams and delete single messages."""

    async def stream_state(self, stream: str, *, timeout_s: float = 5.0) -> StreamState:
        """Return the stream's state. All three methods may raise `StorageFailed`, `Unauthorized` or `Closed`."""
        ...

    async def consumer_position(self, stream: str, consumer: str, *, timeout_s: float = 5.0) -> Position:
        """Return the consumer's position in the stream."""
        ...

    async def delete_message(self, stream: str, sequence: int, *, timeout_s: float = 5.0) -> bool:
        """Delete one message. Return False if no message has this sequence number."""
        ...


@runtime_checkable
class Listing(Protocol):
    """An optional interface of transports that list streams and consumers.

    agentbus needs it, and `Inspecting`, to find the finished events. Without it, the event log keeps all events.
    """

    async def stream_names(self, *, timeout_s: float = STORAGE_S) -> Sequence[str]:
        """Return the names of all streams. Both methods may raise `StorageFailed`, `Unauthorized` or `Closed`."""
        ...

    async def consumer_positions(self, stream: str, *, timeout_s: float = STORAGE_S) -> Mapping[str, DetailedPosition]:
        """Return the positions of all durable consumers of a stream, by name. An incomplete list is an error."""
        ...


@runtime_checkable
class Redelivering(Protocol):
    """An optional interface of transports on which any connection can end the delay of a `Job.retry`."""

    def redeliver(self, address: str) -> None:
        """Request the next delivery of a message now. The request may be lost. See `address_of`."""
        ...


TOGETHER_S = 1.0
"""The maximum time in seconds until a message that was added to a batch has a result."""


class UnsequencedMessage(NamedTuple):
    """The result for a batched message whose sequence number is unknown.

    Attributes:
        subject, body, message_id: The arguments with which `Transport.store` can retry the message.
        stored: True if the message is known to be stored. Otherwise it may or may not be stored.
        sent_s: The event loop time at which the message was sent.
    """

    subject: str
    body: bytes
    message_id: str
    stored: bool
    sent_s: float


type BatchedWrite = "tuple[str, bytes, str, Future[Stored | UnsequencedMessage]]"
"""The subject, body and id of a message, and the future for its result."""


class StoreBatcher(Protocol):
    """Batches the messages that are published to one stream in one loop iteration.

    Attributes:
        crowded: Whether `add` currently accepts messages, because the last iteration had several.
    """

    crowded: bool

    def add(self, subject: str, body: bytes, message_id: str) -> Future[Stored | UnsequencedMessage] | None:
        """Store a message at the end of this loop iteration. `message_id` must be printable.

        Returns None if the caller must store the message individually.
        """
        ...

    def add_all(self, writes: list[BatchedWrite]) -> bool:
        """Store messages now. Returns False if the caller must store them individually."""
        ...


@runtime_checkable
class BatchingTransport(Protocol):
    """An optional interface of transports that can batch stored messages."""

    def together(self, subject: str) -> StoreBatcher | None:
        """Return the batcher for a subject, or None if its stream is not known yet or does not allow batching."""
        ...


TransportFactory = Callable[[], Awaitable[Transport]]
"""Creates another open connection to the same broker."""

"""Value types for the settings and contents of streams, which are the durable part of a `Transport`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, TypeVar, cast

Headers = Mapping[str, str]
Number = TypeVar("Number", int, float)

MAX_BATCH = 1000
"""The maximum number of messages in a batch. This is the limit of nats-server."""


class _DefaultInt(int):
    """An int that `default` has marked."""


class _DefaultFloat(float):
    """A float that `default` has marked."""


def default(value: Number) -> Number:
    """Mark a value as a default, so that an existing stream keeps its own setting.

    The mark survives argument passing and `dataclasses.replace`, but not arithmetic.
    """
    return cast("Number", _DefaultInt(value) if isinstance(value, int) else _DefaultFloat(value))


ONE = default(1)
"""The default number of replicas and revisions."""
UNLIMITED = default(-1)
FOREVER = default(0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamLimits:
    """The limits of a stream of durable messages. When any limit is reached, the oldest messages are dropped.

    An existing stream adopts the limits that you set, and keeps its own values for the others.

    Attributes:
        max_bytes: The size in bytes including headers, or -1 for no limit. The server reserves this space when it
            creates the stream. The default is 256 MiB.
        max_age_s: The retention time in seconds, or 0 for no limit. The default is seven days.
        max_messages: The number of messages, or -1 for no limit.
        duplicate_window_s: The number of seconds for which message ids are deduplicated, at least 0.1.
        replicas: The number of replicas in a cluster, from 1 to 5.
        shrink: Whether these limits may make an existing stream lose messages or replicas. By default, the stream keeps
            those of its own limits that are higher.
    """

    max_bytes: int = default(256 << 20)
    max_age_s: float = default(7 * 86400.0)
    max_messages: int = UNLIMITED
    duplicate_window_s: float = default(120.0)
    replicas: int = ONE
    shrink: bool = False


_UNLIMITED = {"max_bytes": -1, "max_age_s": 0.0, "max_messages": -1, "per_subject": -1}


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamSpec:
    """The settings of a stream, which holds the messages that `store` sends to its subjects.

    Attributes:
        name: The name, which must match ``[A-Za-z0-9_-]+``.
        subjects: The subject patterns that the stream captures.
        limits: The limits of the stream.
        per_subject: The number of newest messages to keep for each subject, or -1 for no limit.
        batches: Whether `store_all` may write to the stream.
        bursts: Whether messages that are stored at the same time may share an acknowledgement, if the broker supports
            that. A message with headers always gets its own acknowledgement.
        message_ttl: Whether `store` may set a time to live.
        refuse_when_full: Whether a full stream rejects new messages with `StorageFailed` instead of dropping the
            oldest.
        shrink: Whether `limits` and `per_subject` may make an existing stream lose messages or replicas. If False, the
            stream keeps those of its own limits that are higher.
        revision: The revision of agentbus's settings for this stream, which is stored with the stream.
        revised: Limits that are applied once to a stream of a lower revision, even if its limits were customized.
    """

    name: str
    subjects: tuple[str, ...]
    limits: StreamLimits = field(default_factory=StreamLimits)
    per_subject: int = UNLIMITED
    batches: bool = False
    bursts: bool = False
    message_ttl: bool = False
    refuse_when_full: bool = False
    shrink: bool = True
    revision: int = 0
    revised: Mapping[str, float] = field(default_factory=dict[str, float])

    def beside(self, there: StreamSpec) -> StreamSpec:
        """Return the settings to request for an existing stream whose current settings are `there`."""
        mine, its = self.limits, there.limits
        asked = {name: self._asked(name, getattr(mine, name), getattr(its, name)) for name in _LIMITS}
        if self.revision > there.revision:
            asked |= self.revised
        return replace(
            self,
            limits=replace(mine, **asked),
            per_subject=self._asked("per_subject", self.per_subject, there.per_subject),
            revision=max(self.revision, there.revision),
        )

    def kept(self, there: StreamSpec) -> list[str]:
        """Describe the explicit limits that a stream with the settings `there` ignores because it would lose data."""
        asked = self.beside(there)
        pairs = [(name, getattr(self.limits, name), getattr(asked.limits, name)) for name in _LIMITS]
        pairs.append(("per_subject", self.per_subject, asked.per_subject))
        return [f"{name}={its}, not {mine}" for name, mine, its in pairs if mine != its and not _is_default(mine)]

    def _asked(self, name: str, mine: float, its: float) -> Any:
        if _is_default(mine):
            return its
        if self.shrink or name == "duplicate_window_s":
            return mine
        return _UNLIMITED[name] if _UNLIMITED.get(name) in (mine, its) else max(mine, its)


_LIMITS = ("max_bytes", "max_age_s", "max_messages", "duplicate_window_s", "replicas")


def _is_default(value: float) -> bool:
    return isinstance(value, _DefaultInt | _DefaultFloat)


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamState:
    """The current state of a stream.

    Attributes:
        messages, size: The number of messages, and their size in bytes.
        first, last: The sequence numbers of the oldest and the newest message. In an empty stream, `last` is `first` -
            1.
        limits: The limits of the stream.
    """

    messages: int
    size: int
    first: int
    last: int
    limits: StreamLimits

    @property
    def fullest(self) -> tuple[str, float]:
        """The name of the limit that is closest to being reached, and its used fraction from 0 to 1."""
        limits = self.limits
        shares = {"max_bytes": self.size / limits.max_bytes, "max_messages": self.messages / limits.max_messages}
        return max(shares.items(), key=lambda share: share[1])


class Position(NamedTuple):
    """A consumer's highest delivered sequence number (0 if none), and the number of messages that are waiting."""

    reached: int
    waiting: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerSpec:
    """The settings of a durable consumer, whose position in a stream is shared by all processes that use its name.

    Attributes:
        stream: The name of the stream.
        name: The name of the consumer, which must match ``[A-Za-z0-9_-]+``.
        filters: The subject patterns to consume.
        ack_wait_s: Seconds without `Job.progress` after which an unsettled job is redelivered.
        max_in_flight: The maximum number of unsettled jobs that this transport pulls.
    """

    stream: str
    name: str
    filters: tuple[str, ...]
    ack_wait_s: float = 30.0
    max_in_flight: int = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored:
    """A stream's acknowledgement of a stored message. `duplicate` is true if the message id was already stored."""

    stream: str
    sequence: int
    duplicate: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """One message of a batch for `Transport.store_all`. The attributes match the parameters of `Transport.store`."""

    subject: str
    body: bytes
    headers: Headers | None = None
    expected: int | None = None
    ttl_s: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredMessage:
    """A message that was read from a stream.

    Attributes:
        subject: The subject on which the message was stored.
        body: The payload.
        headers: The headers that were passed to `store`, or None.
        sequence: The sequence number in the stream, starting at 1.
        time_s: The Unix time at which the broker stored the message. Use it for display, not for decisions.
    """

    subject: str
    body: bytes
    headers: Headers | None
    sequence: int
    time_s: float

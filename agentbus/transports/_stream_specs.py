"""The settings and contents of streams: values for the durable part of a `Transport`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, TypeVar, cast

Headers = Mapping[str, str]
Number = TypeVar("Number", int, float)

MAX_BATCH = 1000
"""The most messages in a batch, as nats-server allows."""


class _DefaultInt(int):
    """See `default`."""


class _DefaultFloat(float):
    """See `default`."""


def default(value: Number) -> Number:
    """The value, marked as a default, so that an existing stream keeps its own setting. The mark passes through
    arguments and `dataclasses.replace`, and is lost by arithmetic."""
    return cast("Number", _DefaultInt(value) if isinstance(value, int) else _DefaultFloat(value))


ONE = default(1)
"""The default for copies and revisions."""
UNLIMITED = default(-1)
FOREVER = default(0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamLimits:
    """The limits of a stream of durable messages. The first limit that is reached drops the oldest messages.

    An existing stream takes over the given limits, and keeps its own for the others.

    Attributes:
        max_bytes: the size in bytes, headers included; the server reserves it when the stream is made. -1 for no limit.
            Default 256 MiB.
        max_age_s: seconds; 0 for no limit. Default seven days.
        max_messages: messages; -1 for no limit.
        duplicate_window_s: the time for which a message id is remembered, so that a repeated `store` is recognised.
            Seconds, at least 0.1.
        replicas: copies in a cluster, 1 to 5.
        shrink: whether an existing stream may lose messages or copies by these limits. By default it keeps its own
            limits where they are greater.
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
    """A stream: everything sent by `store` to a subject that one of `subjects` (patterns) matches.

    Attributes:
        name: ``[A-Za-z0-9_-]+``.
        subjects: the patterns.
        limits: its limits.
        per_subject: messages kept of each subject, the newest; -1 for no limit.
        batches: whether `store_all` may write to it.
        bursts: whether messages that are stored at the same time may share an acknowledgement, where the broker can do
            that. One stored with headers has its own.
        message_ttl: whether `store` may limit the life of a message.
        refuse_when_full: refuse messages beyond `limits` (`StorageFailed`) in place of dropping the oldest.
        shrink: whether an existing stream may lose messages or copies by `limits` and `per_subject`. False: it
            keeps its own where they are greater.
        revision: the revision of agentbus's settings for this stream; stored with it.
        revised: limits that a stream of a lower revision gets once, also if they were changed.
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
        """The settings to request of a stream that has the settings `there`."""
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
        """The given limits, as text, that a stream with the settings `there` does not take over, because it would lose
        data."""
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
    """The present state of a stream.

    Attributes:
        messages, size: how many, and their bytes.
        first, last: the numbers of the oldest and the newest message; `last` is `first` - 1 when there is none.
        limits: how much it may hold.
    """

    messages: int
    size: int
    first: int
    last: int
    limits: StreamLimits

    @property
    def fullest(self) -> tuple[str, float]:
        """The limit that is nearest, and the share of it that is used, from 0 to 1."""
        limits = self.limits
        shares = {"max_bytes": self.size / limits.max_bytes, "max_messages": self.messages / limits.max_messages}
        return max(shares.items(), key=lambda share: share[1])


class Position(NamedTuple):
    """Where a consumer stands: the highest number that was delivered to it, 0 for none; and how many messages wait."""

    reached: int
    waiting: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerSpec:
    """A named, durable position in a stream, shared by all who consume under its name.

    Attributes:
        stream: the stream's name.
        name: the consumer's name, ``[A-Za-z0-9_-]+``.
        filters: the patterns it hears.
        ack_wait_s: seconds without `Job.progress` after which an unsettled job is delivered again.
        max_in_flight: jobs delivered to this transport and not settled yet; the transport pulls no more than that.
    """

    stream: str
    name: str
    filters: tuple[str, ...]
    ack_wait_s: float = 30.0
    max_in_flight: int = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored:
    """The stream's acknowledgement of a stored message. `duplicate`: its id had been stored before."""

    stream: str
    sequence: int
    duplicate: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """One message of a batch (`Transport.store_all`). Attributes as the parameters of `Transport.store`."""

    subject: str
    body: bytes
    headers: Headers | None = None
    expected: int | None = None
    ttl_s: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredMessage:
    """A message as a stream keeps it.

    Attributes:
        subject: where it was stored.
        body: its bytes.
        headers: as they were given to `store`; None for none.
        sequence: its number in the stream, from 1.
        time_s: when the stream stored it: seconds since 1970 by the broker's clock; for people, not for decisions.
    """

    subject: str
    body: bytes
    headers: Headers | None
    sequence: int
    time_s: float

"""The keys, limits and values of entities. `partition_of` and the names in the bucket are part of the stored format."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import blake2b
from math import inf
from typing import NamedTuple

from .._support._message_limits import MAX_MESSAGE_BYTES
from .._support._storage_defaults import ENTITY_PREFIX, ONE_KEY_PREFIX
from ..errors import SchemaMismatch

PARTITIONS = 16
MAX_KEY_BYTES = 256
MAX_STATE_BYTES = 32 << 20
MAX_EVENT_BYTES = MAX_MESSAGE_BYTES
"""The limit of the durable events of one handler."""
MAX_REMINDERS = 256
MAX_REMINDER_BYTES = MAX_MESSAGE_BYTES
"""The limits of the reminders of one key."""
MAX_INLINE_BYTES = 512 << 10
"""See `inline_bytes`."""
SERIES_BYTES = 96
"""The size of a stored `Series` without its cron expression."""
RECEIPT_WRITES = 3
"""The most writes that one page of receipts adds to a commit."""
MAX_RECEIPT_PAGES = 200
"""The pages that the receipts of one handler may fill, so that their writes fit into a batch."""
NO_KEY = ""
"""Stands for the key of events without a usable key, so that exactly one copy makes them dead letters."""
ONE_KEY = "state"
"""The key of an agent that has only one."""
TYPES_KEY = "types"
RECENT_KEYS = 4096
"""A key is hashed when its message arrives, and again for the commit. This many results are cached."""


class Schedule(NamedTuple):
    """The times of a series, given by either the first two or the last two fields."""

    start_s: float = 0.0
    every_s: float = 0.0
    cron: str = ""
    timezone: str = ""


class Series(NamedTuple):
    """The schedule and the progress of a repeating reminder. `EntitySeries` describes the fields."""

    schedule: Schedule
    id: bytes
    next_s: float
    counted_s: float


class Reminder(NamedTuple):
    """A pending reminder.

    Attributes:
        frame: A serialized frame with its message, id and cause.
        occurrences: How many occurrences of a series the call covers. It is 0 until `_occurrences` has counted them.
    """

    due_s: float
    name: str
    frame: bytes
    series: Series | None = None
    occurrences: int = 0

    @property
    def size(self) -> int:
        """The approximate stored size, without the name."""
        return len(self.frame) + (SERIES_BYTES + len(self.series.schedule.cron) if self.series else 0)

    @property
    def dead(self) -> bool:
        """Whether this only stands for a dead letter. See `_dead_reminders`."""
        return self.due_s == inf

    @property
    def cancelled(self) -> bool:
        """Whether this only records the time that a cancelled series has covered. See `without_reminders`."""
        return self.series is not None and self.series.next_s == inf


@dataclass(slots=True, init=False)
class KeyEntry:
    """The serialized state of a key, and its reminders with the earliest first.

    An entry is never changed. Each message reads `size` and `due_s` many times, so they are computed once.

    Attributes:
        version: See `EntityEntry.version`. An empty state has none, unless it is an agent's snapshot.
        size: The bytes of the state and the reminders. It is 0 only for a key that does not exist.
    """

    state: bytes
    reminders: tuple[Reminder, ...]
    version: int
    size: int
    due_s: float

    def __init__(self, state: bytes = b"", reminders: tuple[Reminder, ...] = (), version: int = 0) -> None:
        self.state = state
        self.reminders = reminders
        self.version = version
        self.size = len(state) + (sum(each.size for each in reminders) if reminders else 0) or int(version > 0)
        self.due_s = reminders[0].due_s if reminders else inf

    def with_state(self, state: bytes, version: int) -> KeyEntry:
        """Return a copy with another state."""
        return KeyEntry(state, self.reminders, version if state else 0)

    def with_reminders(self, reminders: Iterable[Reminder]) -> KeyEntry:
        """Return a copy with other reminders, which must be in order."""
        return KeyEntry(self.state, tuple(reminders), self.version)


ABSENT = KeyEntry()
DAMAGED = KeyEntry(b"damaged", version=-1)
"""Stands for an entry that cannot be read. No release has its version, so no handler starts from it."""


class Chunks(NamedTuple):
    """Refers to a value that is stored in chunks. `length` is their number. See `EntityChunks`."""

    name: str
    length: int
    digest: bytes


class EntryChunks(NamedTuple):
    """The parts of a stored entry that are in chunks."""

    state: Chunks | None = None
    reminders: Chunks | None = None


NO_CHUNKS = EntryChunks()


class Tick(NamedTuple):
    """The current run of an `@every` method. `EntityTick` describes the fields."""

    id: str
    began_s: float
    attempts: int = 0
    running: bool = False


class OutgoingEvent(NamedTuple):
    """A durable event of a handler. `frame` is serialized, but not signed yet."""

    subject: str
    frame: bytes

    @property
    def size(self) -> int:
        return len(self.subject.encode()) + len(self.frame)


@dataclass(slots=True)
class Receipt:
    """The proof that a key has handled or published a message.

    Attributes:
        digest: The result of `receipt_digest`.
        content: A hash of a request whose `digest` does not cover its content, the time of a cutoff, or the
            `delivery_mark` of a checkpointed agent's event.
        reply: The serialized reply to a request, which is a `Failure` if the request has `failed`.
        parts: The number of separate entries that hold a large reply, whose hash is then in `reply`.
        declaration: How the reply's writer has declared its type. The receipts of a page share one copy.
        final_for: The only sender that gets `reply` without the middleware's changes, because `reply` has them already.
            It is empty if `reply` is the handler's own, and None if every sender gets `reply` unchanged.
        of_request: Whether a new receipt belongs in the book of requests. This is not stored.
        size: An upper bound of the serialized size, without the declaration itself.
    """

    digest: bytes
    content: bytes = b""
    reply: bytes = b""
    failed: bool = False
    parts: int = 0
    declaration: bytes = b""
    final_for: str | None = None
    of_request: bool = False
    size: int = field(init=False)

    def __post_init__(self) -> None:
        self.size = len(self.digest) + len(self.content) + len(self.reply) + (18 if self.parts else 14)
        if self.declaration:
            self.size += 2
        if self.final_for is not None:
            self.size += len(self.final_for.encode()) + 3


@dataclass(slots=True)
class RequestIdentity:
    """The digests and the kind of a request's id. `Receipt` describes `digest` and `content`.

    Attributes:
        scoped_id: The id itself. Unlike `digest`, it does not depend on the key or the kind of id.
        cutoff_digest: Empty for a required id, whose replies and refusals are always stored.
        sent_us: The time at which the request was sent, by the sender's clock.
        is_first: See `Cause.is_first`.
        may_poll: Whether a reply without an effect leaves the id free.
    """

    scoped_id: bytes
    digest: bytes
    content: bytes
    call_digest: bytes
    cutoff_digest: bytes
    sent_us: int
    required: bool
    is_resend: bool
    is_first: bool
    may_poll: bool


def inline_bytes(max_payload: int) -> int:
    """Return the largest state, outbox or reply that is stored without chunks. Reminders may have half of that size."""
    return min(MAX_INLINE_BYTES, max_payload // 2)


def receipt_digest(key: str, label: str, content: bytes = b"") -> bytes:
    """Return the name of a receipt. It is part of the stored format."""
    head = f"{len(key)}:{key}{len(label)}:{label}".encode("utf-8", "surrogatepass")
    return blake2b(head + content, digest_size=16).digest()


def checked_key(key: object) -> str:
    """Return the result of a key function as a key. Raises `SchemaMismatch`."""
    text = f"{key:d}" if isinstance(key, int) and not isinstance(key, bool) else key
    if not isinstance(text, str) or not 0 < len(text.encode()) <= MAX_KEY_BYTES:
        raise SchemaMismatch(f"{key!r:.60} is not a usable key. Use a string of 1 to {MAX_KEY_BYTES} bytes.")
    return text


@lru_cache(RECENT_KEYS)
def partition_of(key: str) -> int:
    """Return the partition to which a key belongs."""
    return blake2b(key.encode(), digest_size=8).digest()[0] % PARTITIONS


def bucket_name(entity: str) -> str:
    """Return the name of an entity's bucket, without the realm."""
    return ENTITY_PREFIX + entity


def one_key(_message: object) -> str:
    """The key function of an agent with one key."""
    return ONE_KEY


def one_key_prefix(agent: str) -> str:
    """Return what precedes the names of an agent with one key, which shares its bucket with other agents."""
    return ONE_KEY_PREFIX.format(agent=agent)


def key_token(key: str) -> str:
    """Encode a key as one token of a subject."""
    return urlsafe_b64encode(key.encode()).rstrip(b"=").decode()


def key_of(subject: str) -> str:
    """Return the key that the last token of a subject encodes. Raises `ValueError`."""
    return urlsafe_b64decode(subject.rpartition(".")[2] + "==").decode()


@lru_cache(RECENT_KEYS)
def entry_key(key: str) -> str:
    """Return the name of a key's state and reminders in the bucket."""
    return f"key.{partition_of(key)}.{key_token(key)}"


def due_key(key: str) -> str:
    """Return the name of a key's entry in the index of reminders."""
    return f"due.{partition_of(key)}.{key_token(key)}"


def chunks_name(key: str, part: str) -> str:
    """Return the start of the names of the chunks of a key's state or reminders. It is short, for the record's sake."""
    return f"{blake2b(key.encode(), digest_size=16).hexdigest()}-{part}"


def outbox_name(partition: int) -> str:
    """Return the name of the chunks of a partition's outgoing events."""
    return f"outbox-{partition}"


def chunk_keys(name: str, length: int) -> list[str]:
    """Return the names of a value's chunks in the bucket."""
    return [f"chunk.{name}.{number}" for number in range(length)]


def record_key(partition: int) -> str:
    """Return the name of a partition's record in the bucket."""
    return f"partition.{partition}"

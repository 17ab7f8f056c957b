"""Maps the keys and changes of a bucket to the subjects and messages of its stream, in the layout of NATS KV.

Reference: NATS ADR-8 (key-value store).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .._support._subjects import check_subject
from ..errors import StorageFull, SubjectError
from ..transports._extensions import extensions_of
from ..transports._interface import StoredMessage, Transport, Write, last_confirmed
from ..transports._stream_specs import MARKER, BlindWrite
from ._bucket_reserve import BucketReserve
from ._pending_write import Version
from ._revisions import NEVER_RESTORED, Revisions, has_offsets
from ._store_interface import Delete, Entry, Put

OPERATION = "KV-Operation"
_DELETED = ("DEL", "PURGE")
_KEY = re.compile(r"[A-Za-z0-9_=/-]+(\.[A-Za-z0-9_=/-]+)*")


class BlindPut(Put):
    """A `Put` without a condition or a time to live, which a batch stores as a `BlindWrite`."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class FencedPut(Put):
    """A `Put` whose `expected` is the revision of the key `fence`. It cannot be part of a batch."""

    fence: str


class BucketStream:
    """The stream of one bucket. Implements `Backend`.

    Args:
        prefix: Precedes every key in the stream.

    Attributes:
        name: The name of the stream.
        reserve: The room that is kept for deletions and leases.
        revisions: Converts between revisions and the stream's sequence numbers.
    """

    remembers_ids_s = 100.0
    """The stream's duplicate window is 120 s. The rest is left for a message that is delayed on its way."""

    def __init__(
        self, transport: Transport, bucket: str, timeout_s: float, new_id: Callable[[], str], prefix: str = ""
    ) -> None:
        self.name = f"KV_{bucket}"
        self.timeout_s = timeout_s
        self.reserve = BucketReserve(transport, self.name, self._last_entry, self._count_refusal)
        self.revisions = NEVER_RESTORED
        self._transport = transport
        self._prefix = f"$KV.{bucket}.{prefix}"
        self._new_id = new_id
        self._loop: asyncio.AbstractEventLoop | None = None  # looking it up costs a system call

    @property
    def transport(self) -> Transport:
        """The transport of the site that stores the bucket."""
        return self._transport

    async def load_revisions(self, bucket: str) -> None:
        """Read the offsets of `revisions`. `bucket` is the name without the realm. Raises `StorageFailed`."""
        if has_offsets(bucket):
            self.revisions = await self.read_offsets()

    async def read_offsets(self) -> Revisions:
        """Return the offsets that restores have recorded for the stream. Raises `StorageFailed`."""
        metadata = await extensions_of(self._transport).stream_metadata(self.name, self.timeout_s)
        return Revisions.from_metadata(self.name, metadata)

    @property
    def batches_are_slow(self) -> bool:
        """Whether the transport has measured that two writes in a row take less time than one atomic batch."""
        return extensions_of(self._transport).batches_are_slow(self._prefix)

    @property
    def is_grouping(self) -> bool:
        """Whether the transport is sending this stream's writes in groups, which an atomic batch joins at no cost."""
        return extensions_of(self._transport).is_grouping(self._prefix)

    def now(self) -> float:
        """See `Backend.now`."""
        self._loop = self._loop or asyncio.get_running_loop()
        return self._loop.time()

    def new_id(self) -> str:
        """See `Backend.new_id`."""
        return self._new_id()

    async def write(self, changes: Sequence[Put | Delete], write_id: str, timeout_s: float) -> tuple[int, ...]:
        """See `Backend.write`."""
        if len(changes) != 1:
            writes = [self._message(change) for change in changes]
            batch = await self._transport.store_all(writes, message_id=write_id, timeout_s=timeout_s)
            return tuple(self.revisions.of(each.sequence) for each in batch)
        change = changes[0]
        body, headers = _content(change)
        stored = await self._transport.store(
            self.subject(change.key),
            body,
            message_id=write_id,
            headers=headers,
            expected=self._expected(change),
            among=self.subject(change.fence) if isinstance(change, FencedPut) else "",
            ttl_s=change.ttl_s,
            timeout_s=timeout_s,
        )
        return (self.revisions.of(stored.sequence),)

    async def latest(self, key: str, *, confirmed: bool) -> Version | None:
        """See `Backend.latest`."""
        if confirmed:
            message = await last_confirmed(self._transport, self.name, self.subject(key), timeout_s=self.timeout_s)
        else:
            message = await self._transport.last(self.name, self.subject(key), timeout_s=self.timeout_s)
        return self._version(message)

    async def newest(self, pattern: str) -> Version | None:
        """Return the last write of any matching key. The read may be stale."""
        return self._version(await self._transport.last(self.name, self.pattern(pattern), timeout_s=self.timeout_s))

    async def first_after(self, pattern: str, revision: int) -> Version | None:
        """Return the oldest stored write of any matching key after a revision. The read may be stale."""
        subject = self.pattern(pattern)
        after = self.revisions.sequence(revision)
        return self._version(await self._transport.after(self.name, subject, after, timeout_s=self.timeout_s))

    def _version(self, message: StoredMessage | None) -> Version | None:
        return None if message is None else Version(self.entry(message), message.message_id or None, message.time_s)

    async def _last_entry(self, key: str) -> Entry | None:
        found = await self.latest(key, confirmed=False)
        return None if found is None else found.entry

    def _count_refusal(self, key: str, error: StorageFull) -> None:
        """Let the transport's statistics count a write that was not sent, as if the broker had refused it."""
        extensions_of(self._transport).write_failed(self.subject(key), error)

    def entry(self, message: StoredMessage) -> Entry:
        """Convert a message of the stream."""
        headers = message.headers or {}
        deleted = headers.get(OPERATION, "PUT") in _DELETED or MARKER in headers
        return Entry(
            key=message.subject.removeprefix(self._prefix),
            value=b"" if deleted else message.body,
            revision=self.revisions.of(message.sequence),
            deleted=deleted,
        )

    def subject(self, key: str) -> str:
        """Return the subject of a key. Raises `SubjectError`."""
        if not _KEY.fullmatch(key):
            raise SubjectError(
                f"{key!r} is not a valid key. Use letters, digits, '_', '=', '/' and '-', in tokens separated by '.'"
            )
        return self._prefix + key

    def pattern(self, pattern: str) -> str:
        """Return the subject pattern for a pattern of keys. Raises `SubjectError`."""
        return self._prefix + check_subject(pattern, pattern=True, what="pattern of keys")

    def _message(self, change: Put | Delete) -> Write:
        subject = self.subject(change.key)
        if isinstance(change, BlindPut):
            return BlindWrite(subject=subject, body=change.value)
        body, headers = _content(change)
        return Write(subject=subject, body=body, headers=headers, expected=self._expected(change), ttl_s=change.ttl_s)

    def _expected(self, change: Put | Delete) -> int | None:
        if change.expected is None or not self.revisions.offsets:
            return change.expected
        return self.revisions.sequence(change.expected)


def _content(change: Put | Delete) -> tuple[bytes, dict[str, str] | None]:
    """Return the body and the headers of a change's message."""
    return (b"", {OPERATION: "DEL"}) if isinstance(change, Delete) else (change.value, None)

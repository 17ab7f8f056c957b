"""Places for a log: files by path, and a journal of records that are in no tile yet. `Folder` and `InBucket` are such
places.

Invariants of both: data is durable after `write` or `append` has returned; a file exists completely or not at all; only
the end of a journal may be incomplete, never its middle.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from .._subjects import check_name
from ..errors import Conflict, LedgerInvalid, NotConnected
from ..storage import Bucket
from ..transports._interface import Transport
from ..transports._stream_specs import ONE, default
from ._tiles import MAX_ENTRY, WIDTH, File, decode_bundle, encode_bundle

Batch = tuple[int, list[bytes]]
"""The number of the first of some records, and they."""

JOURNAL = "journal/"
CHECKPOINT = "checkpoint"
"""The path of a log's newest checkpoint."""
WITNESSED = "witnessed"
"""The path of the newest checkpoint with enough cosignatures."""

MAX_BYTES = default(1 << 30)
"""The default size of a log's bucket."""
_AT_ONCE = 256
"""Files in one commit of a bucket."""


class Files(Protocol):
    """Files by path."""

    async def open(self, transport: Transport, realm: str) -> None:
        """Called first, with the agent's transport and realm. Raises `LedgerInvalid` if there is another writer."""
        ...

    async def close(self) -> None:
        """Called last."""
        ...

    async def read(self, path: str) -> bytes | None:
        """The file's content; None if it is missing."""
        ...

    async def write(self, files: Sequence[File]) -> None:
        """Writes or replaces files, one after the other; each is durable before the next. Raises `StorageFailed`."""
        ...


class LogStore(Files, Protocol):
    """A place for a log.

    Attributes:
        max_entry: bytes of a record at most; known when it is open.
        torn: bytes of an interrupted write, cut off from the journal's end when it was read.
    """

    max_entry: int

    @property
    def torn(self) -> int: ...

    async def put(self, files: Sequence[File]) -> None:
        """Writes or replaces files. They are durable after `settle` has returned. Raises `StorageFailed`."""
        ...

    async def settle(self) -> None:
        """Waits until all files that were put are durable. Raises `StorageFailed`: put all of them again."""
        ...

    async def remove(self, paths: Iterable[str]) -> None:
        """Deletes files. Missing ones are ignored."""
        ...

    async def partials(self) -> list[str]:
        """The paths of all partial tiles and bundles."""
        ...

    async def append(self, first: int, entries: Sequence[bytes]) -> None:
        """Adds records to the journal, of which the first has number `first`. Raises `StorageFailed`: they may not be
        stored; make the same call again."""
        ...

    async def journal(self) -> list[Batch]:
        """The journal's records, by number. An incomplete end is cut off. Raises `LedgerInvalid`: it is damaged
        elsewhere."""
        ...

    async def turn_journal(self) -> None:
        """Called between two calls of `append`. Later records must survive when earlier ones are dropped."""
        ...

    async def drop_journal(self, before: int) -> None:
        """Drops the records that were appended before `turn_journal` was called at this size."""
        ...


class InBucket:
    """A `LogStore` in a key-value bucket of a transport's streams: over NATS, JetStream.

    A second writer fails at its first record, because each record is created once under its number.

    Args:
        name: the bucket's.
        under: the first token of all of its keys: several logs may share a bucket. In a realm of identities, whose
            agents write keys under their own names only, the name of the agent that keeps the log.
        replicas: copies in a cluster, 1 to 5.
        max_bytes: the largest size of the bucket; -1 for no limit.
    """

    torn = 0
    """The broker stores a value whole or not at all."""

    def __init__(self, name: str, *, under: str = "", replicas: int = ONE, max_bytes: int = MAX_BYTES) -> None:
        self.max_entry = MAX_ENTRY
        self._name = name
        self._under = f"{check_name(under, 'token of keys')}." if under else ""
        self._replicas = replicas
        self._max_bytes = max_bytes
        self._opened: Bucket | None = None

    async def open(self, transport: Transport, realm: str) -> None:
        """See `Files`."""
        self._opened = await Bucket.open(
            transport, self._name, realm=realm, replicas=self._replicas, max_bytes=self._max_bytes
        )
        self.max_entry = min(MAX_ENTRY, self._opened.max_value // WIDTH - 2)  # a full bundle is one value

    async def close(self) -> None:
        """See `Files`."""
        self._opened = None

    @property
    def _bucket(self) -> Bucket:
        if self._opened is None:
            raise NotConnected(f"the bucket {self._name!r} is not open: host the agent that uses it")
        return self._opened

    async def read(self, path: str) -> bytes | None:
        """See `Files`."""
        entry = await self._bucket.get(self._under + path)
        return None if entry is None else entry.value

    async def write(self, files: Sequence[File]) -> None:
        """See `Files`."""
        for path, content in files:
            await self._bucket.put(self._under + path, content)

    async def put(self, files: Sequence[File]) -> None:
        """See `LogStore`."""
        await self.write(files)

    async def settle(self) -> None:
        """See `LogStore`: each was durable when it was put."""

    async def remove(self, paths: Iterable[str]) -> None:
        """See `LogStore`."""
        for path in paths:
            await self._bucket.purge(self._under + path)

    async def partials(self) -> list[str]:
        """See `LogStore`."""
        found = await self._bucket.keys(f"{self._under}*.*")  # a full tile's path has no dot
        return [key.removeprefix(self._under) for key in found]

    async def append(self, first: int, entries: Sequence[bytes]) -> None:
        """See `LogStore`."""
        room = self._bucket.max_value
        batch: list[bytes] = []
        length, begin = 0, first
        for entry in entries:
            if batch and length + len(entry) + 2 > room:
                await self._create(begin, batch)
                begin, batch, length = begin + len(batch), [], 0
            batch.append(entry)
            length += len(entry) + 2
        await self._create(begin, batch)

    async def _create(self, first: int, entries: list[bytes]) -> None:
        if not entries:
            return
        content = encode_bundle(entries)
        path = f"{JOURNAL}{first:020}"
        try:
            await self._bucket.create(self._under + path, content)
        except Conflict:
            if await self.read(path) != content:  # else it is this call's, made before
                raise LedgerInvalid(
                    f"record {first} is there already: somebody else writes this log", index=first
                ) from None

    async def journal(self) -> list[Batch]:
        """See `LogStore`."""
        batches: list[Batch] = []
        start = self._under + JOURNAL
        for entry in await self._bucket.entries(f"{self._under}*"):
            if entry.key.startswith(start):
                batches.append((int(entry.key.removeprefix(start)), decode_bundle(entry.value)))
        return sorted(batches)

    async def turn_journal(self) -> None:
        """See `LogStore`."""

    async def drop_journal(self, before: int) -> None:
        """See `LogStore`."""
        start = self._under + JOURNAL
        end = f"{start}{before:020}"
        for key in await self._bucket.keys(f"{self._under}*"):
            if key.startswith(start) and key < end:
                await self._bucket.purge(key)

"""Reads the entries of keys together with their chunks, which `_chunks` describes.

A commit can delete the chunks of an entry that has just been read. The reader then starts again with the newer entry.
Chunks are damaged only if they do not match an entry that is still the current one.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from google.protobuf.message import DecodeError

from ..errors import StorageFailed
from ..transports._interface import StoredMessage
from ._chunks import joined
from ._codec import decode_entry, with_chunks
from ._model import ABSENT, DAMAGED, NO_CHUNKS, Chunks, EntryChunks, KeyEntry, chunk_keys, entry_key

CHUNKS_AT_ONCE = 64
ATTEMPTS = 20

ReadKeys = Callable[[Sequence[str]], Awaitable[Sequence[StoredMessage | None]]]


async def read_chunks(read: ReadKeys, chunks: Chunks) -> bytes | None:
    """Return the value of chunks, or None if it is no longer stored."""
    keys = chunk_keys(chunks.name, chunks.length)
    parts: list[bytes] = []
    for start in range(0, len(keys), CHUNKS_AT_ONCE):
        for stored in await read(keys[start : start + CHUNKS_AT_ONCE]):
            if stored is None or not stored.body:
                return None
            parts.append(stored.body)
    return joined(chunks, parts)


class EntryReader:
    """Reads the entries of one bucket.

    Args:
        read: Returns the last write of each name in the bucket, and is never stale.
        cached_bytes: The memory for recently used values of chunks. They are found by their hash, so none is stale.
    """

    def __init__(self, read: ReadKeys, cached_bytes: int = 0) -> None:
        self._read = read
        self._cached_bytes = cached_bytes
        self._cache: OrderedDict[Chunks, bytes] = OrderedDict()
        self._bytes = 0
        self._downloading = asyncio.Lock()  # Concurrent readers of one value share its download through the cache.

    async def read(self, key: str) -> KeyEntry:
        """Return a key's committed entry, or `DAMAGED`. Raises the errors of the storage."""
        entry, _ = await self.complete_key(key)
        return entry

    async def complete_key(self, key: str) -> tuple[KeyEntry, EntryChunks]:
        """Like `read`, and also return the chunks that the entry refers to."""
        (stored,) = await self._read([entry_key(key)])
        return await self.complete(key, stored)

    async def version_of(self, key: str) -> int:
        """Return the version of a key's entry without reading its chunks, or 0 if it is absent or damaged."""
        (stored,) = await self._read([entry_key(key)])
        with suppress(DecodeError):
            return decode_entry(stored.body)[0].version if stored else 0
        return 0

    async def complete(self, key: str, stored: StoredMessage | None) -> tuple[KeyEntry, EntryChunks]:
        """Like `read`, for an entry whose message has been read. Also return the chunks that the entry refers to."""
        for _ in range(ATTEMPTS):
            if stored is None or not stored.body:
                return ABSENT, NO_CHUNKS
            try:
                entry, chunks = decode_entry(stored.body)
            except DecodeError:
                return DAMAGED, NO_CHUNKS
            if chunks is NO_CHUNKS:
                return entry, chunks
            state = await self._value(chunks.state)
            if state is not None and (reminders := await self._value(chunks.reminders)) is not None:
                return with_chunks(entry, state, reminders), chunks
            revision = stored.sequence
            (stored,) = await self._read([entry_key(key)])
            if stored is not None and stored.sequence == revision:
                return DAMAGED, chunks
        raise StorageFailed(
            f"the large state of key {key!r} has changed {ATTEMPTS} times while it was being read. Try again, or ask "
            "the entity for it with a read_only=True method."
        )

    async def _value(self, chunks: Chunks | None) -> bytes | None:
        if chunks is None:
            return b""
        if chunks not in self._cache:
            async with self._downloading:
                if chunks not in self._cache:
                    if (value := await read_chunks(self._read, chunks)) is not None:
                        self.remember({chunks: value})
                    return value
        self._cache.move_to_end(chunks)
        return self._cache[chunks]

    def remember(self, values: Mapping[Chunks, bytes]) -> None:
        """Cache the values of chunks."""
        self.forget(values)
        for chunks, value in values.items():
            self._cache[chunks] = value
            self._bytes += len(value)
        while self._bytes > self._cached_bytes:
            self._bytes -= len(self._cache.popitem(last=False)[1])

    def forget(self, obsolete: Iterable[Chunks]) -> None:
        """Free the memory of values."""
        for chunks in obsolete:
            self._bytes -= len(self._cache.pop(chunks, b""))

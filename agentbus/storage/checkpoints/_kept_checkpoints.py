"""Stores the checkpoints that an upgrade or an operator has replaced, under the keys ``NAME.kept.LABEL``.

A label consists of the version and the start of the state's digest, as in ``v1-3fa2b6c0``. A start that fails again and
again therefore keeps one copy, and a second upgrade from the same version does not overwrite the first one's state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from ...errors import CheckpointInvalid, StorageFull
from ...transports._interface import Inspecting
from .._bucket_reserve import reserve_of
from .._key_value_bucket import Bucket
from .._pending_write import Backend, Version
from .._store_access import backend_of, chunk_bytes, stream_of
from .._store_interface import Delete, Put
from ._codec import Head, joined, read_head, split

MAX_KEPT = 10
"""The number of kept checkpoints that remain after an upgrade."""
MARKER_S = 7 * 86400
"""The TTL of an upgrade's deletion markers. Each upgrade uses new keys, so permanent markers would accumulate."""
CHUNKS_AT_ONCE = 8
"""The number of chunks that are read concurrently."""
PAGE = "seen-"
SPARE_BYTES = 4096
"""The room that a kept checkpoint leaves for heads and leases."""


class Saved(NamedTuple):
    """A checkpoint as it is stored. With identities, `pages` has the replay windows of its position, by name."""

    head: Head
    state: bytes
    pages: Mapping[str, bytes] = {}


def label_of(head: Head) -> str:
    """Return the label under which a checkpoint is kept."""
    return f"v{head.version}-{head.digest.hex()[:8]}"


async def read_state(backend: Backend, key: str, head: Head, what: str) -> bytes:
    """Return the verified state of the head that is stored under `key`. Raises `CheckpointInvalid`."""

    async def read(confirmed: bool) -> bytes:
        found: list[Version | None] = []
        while len(found) < head.chunks:  # The first chunk is read alone, so that the transport learns their size.
            numbers = range(len(found), head.chunks)[: CHUNKS_AT_ONCE if found else 1]
            found += await asyncio.gather(*(backend.latest(f"{key}.{at}", confirmed=confirmed) for at in numbers))
        return joined(head, [None if one is None or one.entry.deleted else one.entry.value for one in found], what)

    try:
        return await read(False)
    except CheckpointInvalid:  # a stale chunk must not make an older checkpoint the newest
        return await read(True)


class KeptCheckpoints:
    """The kept checkpoints of one agent. All methods raise the errors of the bucket."""

    def __init__(self, bucket: Bucket, agent: str) -> None:
        self._bucket, self._backend, self._prefix = bucket, backend_of(bucket), f"{agent}.kept."

    async def add(self, saved: Saved, new_bytes: int) -> str:
        """Keep a checkpoint, and return its label. Raises `StorageFull` if the agent could not save afterwards.

        Args:
            new_bytes: The size of the state that replaces the checkpoint.
        """
        transport = stream_of(self._bucket).transport
        if isinstance(transport, Inspecting):
            # The state may grow, and a commit stores the next state beside the last one.
            needed = len(saved.state) + max(0, new_bytes - len(saved.state)) + new_bytes + SPARE_BYTES
            bucket = await transport.stream_state(self._bucket.stream)
            limit = bucket.limits.max_bytes
            if limit > 0 and (free := max(0, limit - reserve_of(limit) - bucket.size)) < needed:
                raise StorageFull(f"bucket {self._bucket.name} has {free:,} free bytes, but needs {needed:,}")
        old, label = saved.head, label_of(saved.head)
        head, chunks = split(
            saved.state,
            number=old.number,
            version=old.version,
            room=chunk_bytes(self._bucket, len(saved.state)),
            progress=old.progress,
            lineage=old.lineage,
            partition=old.partition,
        )
        key = self._prefix + label
        if await self._bucket.revision(key):  # An equal state may have had another position, with other pages.
            await self.delete(label)
        for name, page in saved.pages.items():
            await self._bucket.put(f"{key}.{PAGE}{name}", page)
        await self._bucket.commit([*(Put(f"{key}.{at}", chunk) for at, chunk in enumerate(chunks)), Put(key, head)])
        return label

    async def heads(self) -> dict[str, tuple[Head, float]]:
        """Return the head of each checkpoint and the Unix time at which it was kept, by label, oldest first."""
        found: dict[str, tuple[Head, float]] = {}
        for entry in await self._bucket.entries(f"{self._prefix}*"):
            if stored := await self._backend.latest(entry.key, confirmed=False):
                with suppress(CheckpointInvalid):  # a key that the application has written
                    found[entry.key.removeprefix(self._prefix)] = read_head(entry.value, ""), stored.time_s
        return found

    async def read(self, label: str, head: Head) -> Saved:
        """Return a checkpoint that `heads` has listed. Raises `CheckpointInvalid` if it is damaged."""
        key = self._prefix + label
        state = await read_state(self._backend, key, head, f"checkpoint {label}")
        pages = {
            name.removeprefix(PAGE): entry.value
            for each in await self._bucket.keys(f"{key}.*")
            if (name := each.rpartition(".")[2]).startswith(PAGE) and (entry := await self._bucket.get(each))
        }
        return Saved(head, state, pages)

    async def delete_oldest(self) -> list[str]:
        """Delete all but the newest `MAX_KEPT` checkpoints, and return their labels."""
        labels = list(await self.heads())[:-MAX_KEPT]
        for label in labels:
            await self.delete(label, marker_s=MARKER_S)
        return labels

    async def delete(self, label: str, *, marker_s: float | None = None) -> None:
        """Delete a checkpoint. A full bucket accepts single deletions, and the head goes last to allow a retry."""
        key = self._prefix + label
        for each in (*await self._bucket.keys(f"{key}.*"), key):
            await self._bucket.commit([Delete(each, ttl_s=marker_s)])

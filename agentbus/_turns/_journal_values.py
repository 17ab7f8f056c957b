"""Reads and deletes all values of one journal.

All servers of a cluster must agree on each new consumer, so listings for a burst of woken turns or repeated requests
would delay all other storage operations. The values are numbered, so they can be read directly instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from ..storage._key_value_bucket import Bucket
from ..storage._store_access import stream_of
from ..storage._store_interface import Delete, Store
from ..storage._store_interface import Entry as Value

FORGOTTEN_S = 60.0
"""TTL of a deletion marker."""
AT_ONCE = 500
"""Maximum values that one commit deletes."""
CONCURRENT_READS = 32
DIRECT_READS = 256
"""For a journal with more values, a consumer is cheaper than direct reads."""


def number_of(value: Value) -> int:
    """Return the position of a value in its journal."""
    return int(value.key.rpartition(".")[2])


async def read_values(store: Store, key: str) -> Sequence[Value]:
    """Return the existing values of a journal in their order. Stale reads may leave out any of them."""
    if not isinstance(store, Bucket):
        return await store.entries(f"{key}.*")
    last = await stream_of(store).newest(f"{key}.*")
    if last is None or last.entry.deleted:
        return []
    if (count := number_of(last.entry)) > DIRECT_READS:
        return await store.entries(f"{key}.*")
    values: list[Value | None] = []
    for first in range(0, count, CONCURRENT_READS):
        numbers = range(first, min(first + CONCURRENT_READS, count))
        values += await asyncio.gather(*(store.get(f"{key}.{number}") for number in numbers))
    return [value for value in (*values, last.entry) if value is not None]


async def delete_values(
    store: Store, key: str, count: int, revision: int | None = None, others: Sequence[Delete] = ()
) -> None:
    """Delete a journal and `others`. Raises `Conflict` if `revision` is not the revision of the first value."""
    deletions = [Delete(f"{key}.{number}", None if number else revision, ttl_s=FORGOTTEN_S) for number in range(count)]
    deletions[1:1] = others  # Only the first commit may conflict.
    for first in range(0, len(deletions), AT_ONCE):
        await store.commit(deletions[first : first + AT_ONCE])

"""Reads and deletes all values of one journal.

All servers of a cluster must agree on each new consumer, so listings for a burst of woken turns or repeated requests
would delay all other storage operations. The values are numbered, so they can be read directly instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence

from ..errors import CheckpointInvalid
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed, stream_of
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


async def read_values(store: Store, key: str, start: int = 0) -> Sequence[Value]:
    """Return a journal's values in order, starting at number `start`. Stale reads may leave out any of them."""
    if isinstance(store, Bucket):
        last = await stream_of(store).newest(f"{key}.*")
        if last is None or last.entry.deleted or (count := number_of(last.entry)) < start:
            return []
        if count - start <= DIRECT_READS:
            values: list[Value | None] = []
            for first in range(start, count, CONCURRENT_READS):
                numbers = range(first, min(first + CONCURRENT_READS, count))
                values += await asyncio.gather(*(store.get(f"{key}.{number}") for number in numbers))
            return [value for value in (*values, last.entry) if value is not None]
    return [value for value in await store.entries(f"{key}.*") if number_of(value) >= start]


async def confirmed_values(store: Store, key: str, what: str, start: int = 0) -> AsyncGenerator[Value]:
    """Yield a journal's values, starting at number `start`, until a confirmed read proves that there are no more.

    Stop at the turn's end to save that read. Raises `CheckpointInvalid` if a value in between is missing.
    """
    listed = {value.key: value for value in await read_values(store, key, start)}
    number = start
    while value := listed.pop(f"{key}.{number}", None) or await get_confirmed(store, f"{key}.{number}"):
        yield value
        number += 1
    if listed:
        raise CheckpointInvalid(f"{what}: its journal is incomplete. Check the storage for damage.")


async def delete_values(
    store: Store, key: str, count: int, revision: int | None = None, others: Sequence[Delete] = ()
) -> None:
    """Delete a journal and `others`. Raises `Conflict` if `revision` is not the revision of the first value."""
    deletions = [Delete(f"{key}.{number}", None if number else revision, ttl_s=FORGOTTEN_S) for number in range(count)]
    deletions[1:1] = others  # Only the first commit may conflict.
    for first in range(0, len(deletions), AT_ONCE):
        await store.commit(deletions[first : first + AT_ONCE])

"""Stores immutable values of any size in a bucket, in parts that fit into one message.

A blob's id holds its hash, its size and its number of parts. A reader therefore needs no index, and a stale read can
only show as a missing part.
"""

from __future__ import annotations

from asyncio import gather
from hashlib import sha256
from math import ceil

from .._support._storage_defaults import FORGOTTEN_S
from ._key_value_bucket import Bucket
from ._store_access import read_confirmed
from ._store_interface import Delete, Put, Store


def blob_id(data: bytes, max_value: int) -> str:
    return f"{sha256(data).hexdigest()[:32]}-{len(data)}-{ceil(len(data) / max_value)}"


def blob_size(blob: str) -> int:
    return int(blob.split("-")[1])


def blob_writes(prefix: str, blob: str, data: bytes, ttl_s: float | None = None) -> list[Put]:
    keys = _keys(prefix, blob)
    size = ceil(len(data) / len(keys))
    return [Put(key, data[at * size : (at + 1) * size], ttl_s=ttl_s) for at, key in enumerate(keys)]


def blob_deletions(prefix: str, blob: str) -> list[Delete]:
    return [Delete(key, ttl_s=FORGOTTEN_S) for key in _keys(prefix, blob)]


async def read_blob(store: Store, prefix: str, blob: str) -> bytes | None:
    """Return the data, or None if a part is missing or damaged."""

    async def part(key: str) -> bytes:
        entry = await (store.get(key, confirmed=False) if type(store) is Bucket else store.get(key))
        return entry.value if entry else (await read_confirmed(store, key))[1] or b""

    keys, parts = _keys(prefix, blob), list[bytes]()
    for first in range(0, len(keys), 8):
        parts += await gather(*map(part, keys[first : first + 8]))
    data = b"".join(parts)
    return data if blob.startswith(sha256(data).hexdigest()[:32]) else None


def _keys(prefix: str, blob: str) -> list[str]:
    return [f"{prefix}.{blob}.{number}" for number in range(int(blob.split("-")[2]))]

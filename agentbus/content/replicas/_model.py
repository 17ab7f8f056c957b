"""The values and effects of the replication protocol."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b

from .._cid import Cid

PARTS = 64
"""Keys are split into this many partitions, and stores compare one checksum for each partition."""
_MASK = (1 << 64) - 1


class ReplicaState(IntEnum):
    """The state of an item in a store."""

    NOT = 0
    COMING = 1
    """It is being fetched."""
    COPY = 2
    """The store keeps a replica for the user of another store."""
    OWN = 3
    """The user of the store has added the item."""


@dataclass(frozen=True, slots=True)
class Item:
    """Content that is replicated.

    Attributes:
        readers, group: The permissions, as in a `Tree`. The same data with other readers is a different item.
        replicas: The number of stores that should keep the item.
        size: The size in bytes.
        owner: The id of the store whose user asked for the replicas.
        key: A digest of the address, the readers and the group.
    """

    root: Cid
    readers: tuple[str, ...] = ()
    group: str = ""
    replicas: int = 2
    size: int = 0
    owner: str = ""
    key: int = field(init=False, compare=False)

    def __post_init__(self) -> None:
        terms = "\n".join((self.group, *sorted(self.readers))).encode()
        object.__setattr__(self, "key", _digest(self.root.to_bytes() + b"\n" + terms))


@dataclass(frozen=True, slots=True)
class Changes:
    """The changes in a store since the last scan.

    Attributes:
        now: The items that are new or have a new state.
        gone: The keys of the items that were removed.
        room: The number of bytes that the store can accept from other stores.
        unwanted: The keys of the replicas that the store's user has unpinned.
    """

    now: tuple[tuple[Item, ReplicaState], ...]
    gone: tuple[int, ...]
    room: int
    unwanted: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Report:
    """A store's reply to a query.

    Attributes:
        number: The number of the query.
        store: The id of the store.
        kept: The state of each key in the query.
        sums: The checksum of each partition. See `sum_of`.
        room: The number of bytes that the store can accept.
    """

    number: int
    store: str
    kept: tuple[ReplicaState, ...] = ()
    sums: tuple[int, ...] = ()
    room: int = 0


@dataclass(frozen=True, slots=True)
class InventoryQuery:
    """Ask all nodes, or one by its inbox, what their stores keep of these keys."""

    number: int
    keys: tuple[int, ...] = ()
    inbox: str = ""


@dataclass(frozen=True, slots=True)
class ReplicaRequest:
    """Ask a node to keep copies."""

    number: int
    inbox: str
    items: tuple[Item, ...]


@dataclass(frozen=True, slots=True)
class Adopt:
    """Assign a replica to another owner, because the previous owner has released the content or is absent."""

    item: Item


@dataclass(frozen=True, slots=True)
class Release:
    """Release a local replica."""

    item: Item


@dataclass(frozen=True, slots=True)
class ReplicaShortage:
    """There are not enough stores for some content.

    Attributes:
        item: One of the affected items.
        copies: The number of copies that this item has.
    """

    item: Item
    copies: int


Effect = InventoryQuery | ReplicaRequest | Adopt | Release | ReplicaShortage


def weight(key: int, store: str) -> int:
    """Return the rank of a store for an item by rendezvous hashing.

    All nodes compute the same order of stores, and each item has a different order.

    Reference: D. G. Thaler and C. V. Ravishankar, "Using name-based mappings to increase hit rates", 1998.
    """
    return _mixed(key ^ _number(store))


def sum_of(key: int, kept: ReplicaState) -> int:
    """Return the value that an item contributes, by XOR, to the checksum of its partition."""
    return _mixed(key ^ kept) if kept else 0


def _mixed(number: int) -> int:
    """The last steps of SplitMix64."""
    number = (number + 0x9E3779B97F4A7C15) & _MASK
    number = ((number ^ (number >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    number = ((number ^ (number >> 27)) * 0x94D049BB133111EB) & _MASK
    return number ^ (number >> 31)


@lru_cache(maxsize=4096)
def _number(store: str) -> int:
    return _digest(store.encode())


def _digest(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "little")

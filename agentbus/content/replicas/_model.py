"""Values of the keeping of copies."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b

from .._cid import Cid

PARTS = 64
"""Stores compare what they keep by a sum for each of so many parts of all keys."""
_MASK = (1 << 64) - 1


class ReplicaState(IntEnum):
    """How a store keeps some content."""

    NOT = 0
    COMING = 1
    """It is being fetched."""
    COPY = 2
    """For another store's user."""
    OWN = 3
    """For its own user."""


@dataclass(frozen=True, slots=True)
class Item:
    """Content of which there are to be several copies.

    Attributes:
        readers, group: who may read it, as in a `Tree`. The same data for other readers is another item.
        replicas: how many stores are to keep it.
        size: bytes.
        owner: the id of the store whose user wants the copies.
        key: a digest of address, readers and group.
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
    """How what a store keeps differs from before.

    Attributes:
        now: what is new or kept in another way.
        gone: the keys of what it keeps no more.
        room: bytes that it would take of others.
        unwanted: the keys of copies that its own user has unpinned.
    """

    now: tuple[tuple[Item, ReplicaState], ...]
    gone: tuple[int, ...]
    room: int
    unwanted: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Report:
    """What a store tells of itself.

    Attributes:
        number: that of the question.
        store: its id.
        kept: for each key of the question.
        sums: see `sums_of`.
        room: bytes that it would take.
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
    """Keep the copy for another owner: the one before has let it go, or is not there."""

    item: Item


@dataclass(frozen=True, slots=True)
class Release:
    """Keep the copy no more."""

    item: Item


@dataclass(frozen=True, slots=True)
class ReplicaShortage:
    """There are not enough stores for some content.

    Attributes:
        item: an example.
        copies: how many there are of that.
    """

    item: Item
    copies: int


Effect = InventoryQuery | ReplicaRequest | Adopt | Release | ReplicaShortage


def weight(key: int, store: str) -> int:
    """How well a store suits some content. Each node finds the same order, and each content has another one: rendezvous
    hashing, D. G. Thaler and C. V. Ravishankar, "Using name-based mappings to increase hit rates", 1998."""
    return _mixed(key ^ _number(store))


def sum_of(key: int, kept: ReplicaState) -> int:
    """What some content adds, by exclusive or, to the sum of its part."""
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

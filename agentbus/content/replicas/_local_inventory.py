"""What the own store keeps, and what it tells others of that. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from ._model import PARTS, Item, ReplicaState, Report, sum_of

COMING = 10_000
"""Copies that may wait to be fetched."""


class LocalInventory:
    """One node's view of its own store.

    Args:
        store: its id.

    Attributes:
        items: by key, what it keeps of which there are to be several copies.
        room: bytes that it would take of others.
    """

    def __init__(self, store: str) -> None:
        self.store = store
        self.items: dict[int, Item] = {}
        self._coming: dict[int, Item] = {}
        self._unwanted: Collection[int] = ()
        self._kept: dict[int, ReplicaState] = {}
        self._sums = [0] * PARTS
        self.room = 0

    def measure(self, room: int, unwanted: Collection[int] = ()) -> None:
        """The store would take so many bytes, with those of the copies that are coming, but none of the unwanted."""
        self._unwanted = unwanted
        self.room = room - sum(item.size for item in self._coming.values())

    def keep(self, item: Item, kept: ReplicaState) -> None:
        """The store keeps something, as a copy that has come or in any other way."""
        self._coming.pop(item.key, None)
        self.items[item.key] = item
        self._set(item.key, kept)

    def lose(self, key: int) -> None:
        """The store keeps something no more."""
        if self.items.pop(key, None) is not None:
            self._set(key, ReplicaState.NOT)

    def _set(self, key: int, kept: ReplicaState) -> None:
        before = self._kept.get(key, ReplicaState.NOT)
        if kept is before:
            return
        self._kept.pop(key, None)
        if kept:
            self._kept[key] = kept
        self._sums[key % PARTS] ^= sum_of(key, before) ^ sum_of(key, kept)

    def report(self, number: int, keys: Iterable[int]) -> Report:
        """The answer to a question."""
        kept = tuple(self._kept.get(key, ReplicaState.NOT) for key in keys)
        return Report(number, self.store, kept, tuple(self._sums) if self._kept else (), max(0, self.room))

    def wanted(self, items: Sequence[Item]) -> tuple[list[Item], list[Item]]:
        """Another store wants copies. Returns those that are to be fetched, and those that are here and have to be kept
        for a larger number; the others are
        left out, for want of room or because the store's own user has unpinned them."""
        fetched: list[Item] = []
        raised: list[Item] = []
        for item in items:
            kept = self._kept.get(item.key, ReplicaState.NOT)
            if kept is ReplicaState.COPY and item.replicas > self.items[item.key].replicas:
                raised.append(item)
            elif not (kept or item.key in self._unwanted) and item.size <= self.room and len(self._coming) < COMING:
                self.room -= item.size
                self._coming[item.key] = item
                self._set(item.key, ReplicaState.COMING)
                fetched.append(item)
        return fetched, raised

    def failed(self, item: Item) -> None:
        """A copy could not be fetched."""
        if self._coming.pop(item.key, None) is not None:
            self.room += item.size
            self._set(item.key, ReplicaState.NOT)

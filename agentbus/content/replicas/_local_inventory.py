"""The inventory of replicated content in the local store, as reported to other nodes. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from ._model import PARTS, Item, ReplicaState, Report, sum_of

COMING = 10_000
"""The maximum number of replicas that wait to be fetched."""


class LocalInventory:
    """A node's view of the replicated content in its own store.

    Attributes:
        store: The id of the store.
        items: The replicated items in the store, by key.
        room: The number of bytes that the store can still accept from other stores.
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
        """Set the free space, which pending replicas still have to share, and the keys that the store refuses."""
        self._unwanted = unwanted
        self.room = room - sum(item.size for item in self._coming.values())

    def keep(self, item: Item, kept: ReplicaState) -> None:
        """Record that the store keeps an item."""
        self._coming.pop(item.key, None)
        self.items[item.key] = item
        self._set(item.key, kept)

    def lose(self, key: int) -> None:
        """Record that the store no longer keeps an item."""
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
        """Build the reply to an inventory query."""
        kept = tuple(self._kept.get(key, ReplicaState.NOT) for key in keys)
        return Report(number, self.store, kept, tuple(self._sums) if self._kept else (), max(0, self.room))

    def wanted(self, items: Sequence[Item]) -> tuple[list[Item], list[Item]]:
        """Handle a request for replicas.

        Return the items to fetch, and the stored items whose replica count has risen. Other items are ignored, because
        the store has no room or its user has unpinned them.
        """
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

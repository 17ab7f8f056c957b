"""Track the other stores, and which of this store's items they keep. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping

from ._model import PARTS, Item, ReplicaState, Report, weight

MISSED = 2
"""The number of unanswered queries after which a node counts as gone."""
REFUSED_S = 600.0
"""Seconds for which a store is not asked again to keep what it has refused or could not fetch."""
NOTHING = (0,) * PARTS


class RemoteStore:
    """What is known about another store.

    Attributes:
        nodes: The number of consecutive unanswered queries for each of its nodes, by inbox.
        sums: The checksums that its first node reported last.
        compared: The checksums that match the known inventory. An entry is None if that partition is uncertain.
        room: The number of bytes that the store can accept.
    """

    __slots__ = ("compared", "id", "nodes", "room", "sums")

    def __init__(self, store: str) -> None:
        self.id = store
        self.nodes: dict[str, int] = {}
        self.sums: tuple[int, ...] = NOTHING
        self.compared: list[int | None] = list(NOTHING)
        self.room = 0

    @property
    def first(self) -> str:
        """The node that represents the store. Its other nodes may not know yet what the store is fetching."""
        return min(self.nodes)

    def differing(self) -> list[int]:
        """Return the partitions whose contents differ from the known inventory."""
        return [part for part, known in enumerate(self.compared) if known != self.sums[part]]


class RemoteInventory:
    """All known stores.

    Args:
        own: The id of the local store.
        allowed: Returns whether the node with an inbox may read an item.

    Attributes:
        kept: For the key of each local item, its state in every store that keeps it.
        changed: The keys whose entry in `kept` has changed. The caller clears it.
        came: The stores that are new. The caller clears it.
    """

    def __init__(self, own: str, allowed: Callable[[str, Item], bool]) -> None:
        self.kept: dict[int, dict[str, ReplicaState]] = {}
        self.changed: dict[int, None] = {}
        self.came: set[str] = set()
        self._own = own
        self._allowed = allowed
        self._stores: dict[str, RemoteStore] = {}
        self._refused: dict[tuple[str, int], float] = {}

    def __iter__(self) -> Iterator[RemoteStore]:
        return iter(self._stores.values())

    def __contains__(self, store: object) -> bool:
        return store in self._stores or store == self._own

    @property
    def nodes(self) -> int:
        """The number of nodes of all other stores."""
        return sum(len(store.nodes) for store in self)

    def hear(self, store: str, inbox: str) -> RemoteStore:
        """Record that a node of a store has sent a message."""
        found = self._stores.get(store)
        if found is None:
            found = self._stores[store] = RemoteStore(store)
            self.came.add(store)
        found.nodes[inbox] = 0
        return found

    def take(self, inbox: str, report: Report) -> RemoteStore:
        """Record a node's report about its store."""
        store = self.hear(report.store, inbox)
        if inbox == store.first:
            store.sums, store.room = report.sums or NOTHING, report.room
        return store

    def note(self, key: int, store: str, kept: ReplicaState, now: float) -> None:
        """Record the state of an item in a store."""
        stores = self.kept.get(key)
        if stores is None or stores.get(store, ReplicaState.NOT) is kept:
            return
        self.changed[key] = None
        if kept:
            stores[store] = kept
        elif stores.pop(store, None) is ReplicaState.COMING:
            self.refuse(key, store, now)

    def refuse(self, key: int, store: str, now: float) -> None:
        """Record that a store did not keep a requested replica."""
        self._refused[store, key] = now + REFUSED_S

    def lose(self, inbox: str) -> None:
        """Mark a node as reportedly gone. It is forgotten unless it answers the next query."""
        for store in self:
            if inbox in store.nodes:
                store.nodes[inbox] = MISSED - 1

    def ask(self) -> None:
        """Count a query to all nodes as missed until each node replies."""
        for store in self:
            for inbox in store.nodes:
                store.nodes[inbox] += 1

    def miss(self, now: float) -> bool:
        """Forget the nodes that have missed too many queries. Return whether further nodes may be gone."""
        self._refused = {entry: until for entry, until in self._refused.items() if until > now}
        doubtful = False
        for store in list(self):
            store.nodes = {inbox: missed for inbox, missed in store.nodes.items() if missed < MISSED}
            doubtful |= any(store.nodes.values())
            if not store.nodes:
                del self._stores[store.id]
                for key, stores in self.kept.items():
                    if stores.pop(store.id, None):
                        self.changed[key] = None
        return doubtful

    def speakers(self, stores: Iterable[str]) -> Mapping[str, str]:
        """Return the inbox of the representing node for each of these stores that is present."""
        return {store: self._stores[store].first for store in stores if store in self._stores}

    def choose(self, item: Item, count: int, now: float) -> Mapping[str, str]:
        """Up to `count` stores that could keep a copy, the best first, each with the inbox to ask."""
        key, keepers = item.key, self.kept[item.key]
        free = [
            store
            for store in self
            if store.id not in keepers and store.room >= item.size and self._refused.get((store.id, key), 0.0) <= now
        ]
        free.sort(key=lambda store: weight(key, store.id), reverse=True)
        chosen: dict[str, str] = {}
        for store in free:
            if len(chosen) == count:
                break
            inbox = store.first
            if not self._allowed(inbox, item):
                inbox = next((other for other in sorted(store.nodes) if self._allowed(other, item)), "")
            if inbox:
                chosen[store.id] = inbox
                store.room -= item.size
        return chosen

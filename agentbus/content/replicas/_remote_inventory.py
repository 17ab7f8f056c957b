"""The other stores that are there, and what each keeps of the content that this one keeps. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping

from ._model import PARTS, Item, ReplicaState, Report, weight

MISSED = 2
"""Questions that a node may leave without an answer before it is taken for gone."""
REFUSED_S = 600.0
"""Seconds for which a store is not asked again to keep what it has refused or could not fetch."""
NOTHING = (0,) * PARTS


class RemoteStore:
    """Another store.

    Attributes:
        nodes: the inboxes of its nodes, and how many questions in a row each has not answered.
        sums: what the first of its nodes has told last.
        compared: the sums that belong to what is known of it; None where that is in doubt.
        room: bytes that it would take.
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
        """The node that speaks for the store: the others may not know yet what it is fetching."""
        return min(self.nodes)

    def differing(self) -> list[int]:
        """The parts of which it keeps something else than is known."""
        return [part for part, known in enumerate(self.compared) if known != self.sums[part]]


class RemoteInventory:
    """All stores that have been heard of.

    Args:
        own: the id of the node's own.
        allowed: whether the node of an inbox may read an item.

    Attributes:
        kept: for the key of each item of the own store, which stores keep it, and how. Those that do not are left out.
        changed: the keys for which that has changed. Whoever has looked at them clears it.
        came: stores that were not there before; cleared in the same way.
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
        """How many nodes they have."""
        return sum(len(store.nodes) for store in self)

    def hear(self, store: str, inbox: str) -> RemoteStore:
        """A node of a store has said something."""
        found = self._stores.get(store)
        if found is None:
            found = self._stores[store] = RemoteStore(store)
            self.came.add(store)
        found.nodes[inbox] = 0
        return found

    def take(self, inbox: str, report: Report) -> RemoteStore:
        """A node tells of its store."""
        store = self.hear(report.store, inbox)
        if inbox == store.first:
            store.sums, store.room = report.sums or NOTHING, report.room
        return store

    def note(self, key: int, store: str, kept: ReplicaState, now: float) -> None:
        """How a store keeps some content."""
        stores = self.kept.get(key)
        if stores is None or stores.get(store, ReplicaState.NOT) is kept:
            return
        self.changed[key] = None
        if kept:
            stores[store] = kept
        elif stores.pop(store, None) is ReplicaState.COMING:
            self.refuse(key, store, now)

    def refuse(self, key: int, store: str, now: float) -> None:
        """A store does not keep what it was asked to keep."""
        self._refused[store, key] = now + REFUSED_S

    def lose(self, inbox: str) -> None:
        """Somebody says that a node has gone: it is, unless it answers the next question."""
        for store in self:
            if inbox in store.nodes:
                store.nodes[inbox] = MISSED - 1

    def ask(self) -> None:
        """All nodes are asked: who does not answer has missed it."""
        for store in self:
            for inbox in store.nodes:
                store.nodes[inbox] += 1

    def miss(self, now: float) -> bool:
        """Forgets the nodes that have missed too many questions. Returns whether others may be gone, too."""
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
        """The inboxes of other stores that are there, by store."""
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

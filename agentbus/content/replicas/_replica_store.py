"""Keep replicas in the local block store. All methods block, so call them in a thread.

A replica is a pinned tree in a pseudo-realm whose name ends in ``/copies``. The name of the tree is the id of the store
that owns the content. Replicas therefore never mix with what the local user has pinned. If the user unpins a replica,
for example with ``agentbus content unpin``, this store refuses it from then on, and another store takes it.

Nodes serve only trees of the real realm, so a fetched replica has such a tree as well. Garbage collection may remove
that tree but not its blocks, and the next scan recreates it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from os import scandir
from pathlib import Path

from ...errors import ContentInvalid, ContentNotFound
from .._cid import RAW, Cid
from .._dag_pb import links
from ..store import BlockStore, Tree
from ._model import Changes, Item, ReplicaState

COPIES = "/copies"
AT_ONCE = 256
"""Blocks that are added to a tree together."""
SPARE = 10
"""One part in this many of the store is reserved for the local user."""
REST = 200
"""A scan of all trees is followed by a pause of this many times its duration."""


class ReplicaStore:
    """The replicas of one realm in a block store.

    Args:
        now: Returns the event loop's time in seconds, which is virtual in a simulation.

    Attributes:
        store: The id of the store.
    """

    def __init__(self, store: BlockStore, realm: str, now: Callable[[], float]) -> None:
        self._now = now
        self.store = store.id
        self._store = store
        self._realm = realm
        self._seen: list[tuple[str, int, int]] = []
        self._rests_until = 0.0
        self._items: dict[int, tuple[Item, ReplicaState]] = {}
        self._unwanted: set[int] = set()

    def look(self, *, soon: bool = False) -> Changes | None:
        """Scan the store, and return the changes since the last scan.

        Return None if nothing was written, or if the pause after the last scan has not ended. `soon` skips the pause.
        """
        state = _state(self._store.folder)
        began = self._now()
        if state == self._seen or (began < self._rests_until and not soon):
            return None
        before, self._items = self._items, self._look()
        self._seen = state
        ended = self._now()
        self._rests_until = ended + REST * (ended - began)
        new = tuple(entry for key, entry in self._items.items() if before.get(key) != entry)
        usage = self._store.usage()
        room = 0 if self._store.read_only else usage.limit - usage.limit // SPARE - usage.pinned
        return Changes(new, tuple(before.keys() - self._items.keys()), room, frozenset(self._unwanted))

    def _look(self) -> dict[int, tuple[Item, ReplicaState]]:
        items: dict[int, tuple[Item, ReplicaState]] = {}
        self._unwanted.clear()
        copies = {_terms(tree): tree for tree in self._store.trees(realm=self._realm + COPIES) if tree.complete}
        given: set[object] = set()
        for tree in self._store.trees(realm=self._realm):
            if tree.complete and (copies or tree.replicas > 1):
                given.add(_terms(tree))
                if tree.pinned and tree.replicas > 1:
                    item = replace(self._item(tree), owner=self._store.id)
                    items[item.key] = item, ReplicaState.OWN
        for terms, tree in copies.items():
            item = self._item(tree)
            if not tree.pinned:
                self._unwanted.add(item.key)
            elif terms in given or self._give(tree):
                items.setdefault(item.key, (item, ReplicaState.COPY))
        self._unwanted |= {self._item(tree).key for tree in self._store.withdrawn()} - items.keys()
        return items

    def _give(self, copy: Tree) -> bool:
        """Make a replica available to other nodes again. If it is damaged, drop it and return False."""
        try:
            self._add(replace(copy, id=0, realm=self._realm, pinned=False, replicas=1, name=""))
        except ContentNotFound, ContentInvalid:
            self._store.drop(copy.id)
            return False
        return True

    def _item(self, tree: Tree) -> Item:
        assert tree.root is not None
        return Item(tree.root, tree.readers, tree.group, tree.replicas, tree.size, tree.name)

    def keep(self, item: Item) -> ReplicaState:
        """Pin a completely fetched replica, with the permissions under which it was fetched.

        Return its new state, which is `OWN` if the local user has added the content, too.

        Raises:
            ContentNotFound: Blocks are missing, or were fetched for other readers.
        """
        for tree in self._store.trees(root=item.root, realm=self._realm):
            if tree.complete and (tree.readers, tree.group) == (item.readers, item.group):
                kept = replace(tree, id=0, realm=self._realm + COPIES, public=False, pinned=True, expires_us=0)
                self._add(replace(kept, replicas=item.replicas, name=item.owner))
                how = self._items.get(item.key, (item, ReplicaState.COPY))[1]
                if how is ReplicaState.COPY:
                    self._items[item.key] = item, how
                return how
        raise ContentNotFound(f"{item.root} is not in this store with the readers that its replica needs")

    def release(self, item: Item) -> None:
        """Release a replica. Its blocks are evicted when room is needed."""
        for tree in self._store.trees(root=item.root, realm=self._realm + COPIES):
            if (tree.readers, tree.group) == (item.readers, item.group):
                self._store.drop(tree.id)

    def _add(self, tree: Tree) -> None:
        """Add a tree whose blocks are already in the store."""
        assert tree.root is not None
        number = self._store.begin(tree)
        try:
            self._add_blocks(number, tree.root)
        except ContentNotFound, ContentInvalid:
            self._store.drop(number)
            raise
        self._store.finish(number, tree.root, tree.size)

    def _add_blocks(self, number: int, root: Cid) -> None:
        left, seen = [root], {root}
        while left:
            some = left[-AT_ONCE:]
            del left[-AT_ONCE:]
            if not all(self._store.keep(number, some)):
                raise ContentNotFound(f"blocks of {root} are missing")
            for cid in some:
                for below in self._below(cid):
                    if below not in seen:
                        seen.add(below)
                        left.append(below)

    def _below(self, cid: Cid) -> Iterator[Cid]:
        if cid.codec != RAW:
            data = self._store.get(cid)
            if data is None:
                raise ContentNotFound(f"the block {cid} is damaged")
            yield from (link.cid for link in links(cid, data))


def _terms(tree: Tree) -> tuple[Cid | None, tuple[str, ...], str]:
    return tree.root, tree.readers, tree.group


def _state(folder: Path) -> list[tuple[str, int, int]]:
    """Return a value that changes whenever the store is written to."""
    with scandir(folder) as entries:
        files = [(entry.name, entry.stat()) for entry in entries if entry.is_file() and not entry.name.endswith("-shm")]
    return sorted((name, state.st_mtime_ns, state.st_size) for name, state in files)

"""Content that has expired is given to nobody, also before a collection has removed it."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence

from ._cid import Cid
from .store import BlockStore, Tree


def living(store: BlockStore, trees: Iterable[Tree]) -> Sequence[Tree]:
    """Those of a store's trees that have not expired. The others are dropped. Blocks."""
    now_us = time.time_ns() // 1000
    found: list[Tree] = []
    for tree in trees:
        if tree.complete and not tree.pinned and 0 < tree.expires_us <= now_us:
            if not store.read_only:
                store.drop(tree.id)
        else:
            found.append(tree)
    return found


def holding(store: BlockStore, cid: Cid, realm: str) -> Sequence[Tree]:
    """The trees of a realm that have a block, and have not expired. Blocks."""
    while True:
        trees = store.holds(cid, realm)
        found = living(store, trees)
        if len(found) == len(trees) or store.read_only:
            return found  # else one of equal terms may stand behind one that has expired

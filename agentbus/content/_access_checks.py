"""Access checks for stored content: expiry, and readers that remain after content is added again.

Expired content is never served, even before garbage collection has removed it. Adding content again never takes access
away, so an addition whose `readers` would have no effect raises an error that names the remaining readers.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence

from ..errors import ConfigurationError
from ._cid import Cid
from .store import BlockStore, Tree
from .store._content_removal import roots_of


def living(store: BlockStore, trees: Iterable[Tree]) -> Sequence[Tree]:
    """Return the trees that have not expired, and drop the others from the store. This call blocks."""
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
    """Return the unexpired trees of a realm that contain a block. This call blocks."""
    while True:
        trees = store.holds(cid, realm)
        found = living(store, trees)
        if len(found) == len(trees) or store.read_only:
            return found  # Otherwise an expired tree may have hidden a live tree with equal terms.


def check_access(store: BlockStore, root: Cid, terms: Tree, warn: Callable[[str], object]) -> None:
    """Raise `ConfigurationError` if added content has more readers on this store than `terms` lists. This call blocks.

    Without `readers`, the caller has asked for no restriction, so content that is already public only causes a warning.
    """
    if text := _wider_access(store, root, terms):
        if terms.readers:
            raise ConfigurationError(f"{text}. To keep that access, include it in the readers")
        warn(text)


def _wider_access(store: BlockStore, root: Cid, terms: Tree) -> str | None:
    found = (*store.trees(root=root, realm=terms.realm), *store.holds(root, terms.realm))
    elsewhere = [tree for tree in store.trees(root=root) if tree.public and tree.realm != terms.realm]
    wider = [tree for tree in (*found, *elsewhere) if _further_readers(tree, terms)]
    if not wider:
        return None
    readers = ", ".join(dict.fromkeys(name for tree in wider for name in _further_readers(tree, terms)))
    remedies: list[str] = []
    if any(tree.root == root for tree in wider):
        remedies.append(f"keep a copy of the original, run `agentbus content rm {root}` and add it again")
    if containers := roots_of(tuple(tree for tree in wider if tree.root != root)):
        remedies.append(f"run `agentbus content rm` for the content that includes it: {containers}")
    return f"{root} was added, but can still be read by {readers}. To withdraw it, {', and '.join(remedies)}"


def _further_readers(tree: Tree, terms: Tree) -> list[str]:
    """Return the readers of `tree` that `terms` does not include."""
    if terms.public:
        return []
    if tree.public and tree.complete:
        return ["everybody (it is public)"]
    if not terms.readers:
        return []
    if not tree.readers:
        return [f"all members of realm {tree.realm}"]
    return [name for name in tree.readers if name not in terms.readers and name != "?"]

"""Adding content again never takes access away. This module finds out who can still read it."""

from __future__ import annotations

from ._cid import Cid
from .store import BlockStore, Tree
from .store._removal import roots_of


def wider_access(store: BlockStore, root: Cid, terms: Tree) -> str | None:
    """A warning if others than those whom `terms` name can read some content on this store. Blocks."""
    found = (*store.trees(root=root, realm=terms.realm), *store.holds(root, terms.realm))
    elsewhere = [tree for tree in store.trees(root=root) if tree.public and tree.realm != terms.realm]
    wider = [tree for tree in (*found, *elsewhere) if _further_readers(tree, terms)]
    if not wider:
        return None
    readers = ", ".join(dict.fromkeys(name for tree in wider for name in _further_readers(tree, terms)))
    remedies: list[str] = []
    if any(tree.root == root for tree in wider):
        remedies.append(f"run `agentbus content rm {root}` and add it again")
    if containers := roots_of(tuple(tree for tree in wider if tree.root != root)):
        remedies.append(f"run `agentbus content rm` for the content that includes it: {containers}")
    return f"{root} can still be read by {readers}. To withdraw it, {', and '.join(remedies)}"


def _further_readers(tree: Tree, terms: Tree) -> list[str]:
    """Who may read a tree, and is not named by the terms."""
    if terms.public:
        return []
    if tree.public and tree.complete:
        return ["everybody (it is public)"]
    if not terms.readers:
        return []
    if not tree.readers:
        return [f"all members of realm {tree.realm}"]
    return [name for name in tree.readers if name not in terms.readers and name != "?"]

"""Withdraw content from a store: drop all of its trees in one transaction, whatever their realm, terms and pins."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ...errors import ContentNotFound
from .._cid import Cid
from ._index import STALE, Index
from ._tree_table import COLUMNS, COMPLETE, DROPPED, HOLDERS, PARTIAL, Tree, from_row

if TYPE_CHECKING:
    from sqlite3 import Connection

WITHDRAWN = "withdrawn "
"""Prefix of the `meta` entries that stop other stores from placing a replica of removed content here again."""
REMOVED = "/removed"
"""The realm of removed trees whose blocks wait for a repair. No node can have this realm, so nobody can read them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Removal:
    """The result of removing content.

    Attributes:
        removed: the trees that were dropped.
        containers: other content that includes the removed content, and through which it can still be read.
    """

    removed: tuple[Tree, ...]
    containers: tuple[Tree, ...]


def withdraw(index: Index, root: Cid, abandoned: set[int]) -> Removal:
    """Drop the trees of a root. The caller sweeps their blocks.

    Args:
        abandoned: unfinished trees without a writer. Those that hold the root are dropped, because they serve it, too.

    Raises:
        ContentNotFound: the store has no tree with this root.
    """
    with index.changing(counted=True) as db:
        removed = _select(db, f"root = ? AND +state <> {DROPPED}", root.to_bytes())
        db.executemany(f"UPDATE trees SET state = {DROPPED} WHERE id = ?", [(tree.id,) for tree in removed])
        db.executemany(  # content that a stale index does not know may need these blocks
            f"UPDATE trees SET state = {PARTIAL}, root = NULL, realm = '{REMOVED}', public = 0, pinned = 0,"
            " replicas = 1, expires_us = 0 WHERE id = ? AND id < (SELECT value FROM meta WHERE name = ?)",
            [(tree.id, STALE) for tree in removed],
        )
        if removed:
            left = [(tree,) for (tree,) in db.execute(HOLDERS, (root.digest,)).fetchall() if tree in abandoned]
            db.executemany(f"UPDATE trees SET state = {DROPPED} WHERE id = ? AND +state <> {COMPLETE}", left)
        db.executemany("INSERT OR IGNORE INTO meta VALUES (?, 1)", [(_mark(t),) for t in removed if t.replicas > 1])
        containers = _select(db, f"id IN ({HOLDERS}) AND +state = {COMPLETE}", root.digest)
    if removed:
        return Removal(removed=removed, containers=containers)
    if containers:
        raise ContentNotFound(
            f"{root} is in this store only as a part of {roots_of(containers)}. Remove that content to withdraw it"
        )
    raise ContentNotFound(f"{root} is not in this store. `agentbus content ls` lists the store's content")


def withdrawn(index: Index) -> Iterator[Tree]:
    """The root, readers and group of replicated content that was removed."""
    with index.reading() as db:
        names = db.execute("SELECT name FROM meta WHERE name > ?1 AND name < ?1 || '~'", (WITHDRAWN,)).fetchall()
    for (name,) in names:
        root, group, *readers = name.removeprefix(WITHDRAWN).split("\n")
        yield Tree(root=Cid.parse(root), realm="", group=group, readers=tuple(readers))


def roots_of(trees: tuple[Tree, ...]) -> str:
    """The addresses of some trees, for a message."""
    roots = list(dict.fromkeys(str(tree.root) for tree in trees if tree.root is not None))
    return ", ".join(roots[:5]) + (f" and {len(roots) - 5} more" if len(roots) > 5 else "")


def _mark(tree: Tree) -> str:
    return WITHDRAWN + "\n".join((str(tree.root), tree.group, *tree.readers))


def _select(db: Connection, condition: str, *given: object) -> tuple[Tree, ...]:
    return tuple(map(from_row, db.execute(f"SELECT {COLUMNS} FROM trees WHERE {condition}", given).fetchall()))

"""The table of trees. A tree is a root with its blocks, and the terms (permissions) under which it is stored."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from .._cid import Cid

if TYPE_CHECKING:
    from sqlite3 import Connection

    from ._index import Index

PARTIAL, COMPLETE, DROPPED = 0, 1, 2
"""The states of a tree. A dropped tree is removed in batches. In queries, ``+state`` stops SQLite from using the index
on the state, which most trees share.
"""
DAMAGED = "damaged "
"""The prefix of the `meta` entries that mark trees with lost blocks."""
TRACKED = 2
"""The value of such an entry if the table `lost` lists all of those blocks."""
PAGE = 1000
"""Trees that one query lists."""
COLUMNS = 'id, root, realm, readers, "group", public, pinned, replicas, name, size, added_us, expires_us, origin, state'
HOLDERS = (
    "SELECT tree FROM members WHERE block IN ("
    "SELECT id FROM blocks WHERE substr(digest, 1, 8) = substr(?1, 1, 8) AND digest = ?1)"
)
"""A query for the ids of the trees that hold the block whose digest is the first parameter."""
RECOVERED = "/recovered"
"""The realm of content that a repair has taken back. No node belongs to it, so the content is served to nobody."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tree:
    """One addition or fetched copy, which consists of a root and all blocks below it.

    Attributes:
        id: The id from `BlockStore.begin`, which is the same in all processes.
        root: The address of the content, or None while it is being added.
        readers: The agents and roles that may read the content. If empty, every member of the realm may.
        pinned: Whether the tree is protected from eviction.
        size: The size in bytes.
        added_us: The time of the addition, in microseconds since 1970.
        expires_us: The time after which an unpinned tree is removed, in the same unit. 0 means never.
        complete: Whether all blocks are stored.
        origin: The provenance statement, exactly as it was received.
    """

    id: int = 0
    root: Cid | None = None
    realm: str
    readers: tuple[str, ...] = ()
    group: str = ""
    public: bool = False
    pinned: bool = False
    replicas: int = 1
    name: str = ""
    size: int = 0
    added_us: int = 0
    expires_us: int = 0
    complete: bool = False
    origin: bytes = b""


def from_row(row: tuple[Any, ...]) -> Tree:
    """The tree of a row of `COLUMNS`."""
    root, readers = row[1], row[3]
    return Tree(
        id=row[0],
        root=Cid.read(root)[0] if root else None,
        realm=row[2],
        readers=tuple(readers.split("\n")) if readers else (),
        group=row[4],
        public=bool(row[5]),
        pinned=bool(row[6]),
        replicas=row[7],
        name=row[8],
        size=row[9],
        added_us=row[10],
        expires_us=row[11],
        origin=row[12],
        complete=row[13] == COMPLETE,
    )


def save(db: Connection, tree: Tree, now_us: int) -> None:
    """Adds a tree, or replaces the one of its id."""
    row = (
        *(tree.id, tree.root.to_bytes() if tree.root else None, tree.realm, "\n".join(sorted(tree.readers))),
        *(tree.group, tree.public, tree.pinned, tree.replicas, tree.name, tree.size),
        *(tree.added_us, tree.expires_us, tree.origin, COMPLETE if tree.complete else PARTIAL, now_us),
    )
    db.execute(f"INSERT OR REPLACE INTO trees VALUES ({', '.join('?' * len(row))})", row)


def load(db: Connection, tree: int) -> Tree:
    """Load a tree that is known to exist."""
    return from_row(db.execute(f"SELECT {COLUMNS} FROM trees WHERE id = ?", (tree,)).fetchone())


def lives(db: Connection, tree: int) -> bool:
    """Return whether a tree exists and was not dropped."""
    return db.execute("SELECT 1 FROM trees WHERE id = ? AND state <> ?", (tree, DROPPED)).fetchone() is not None


def begun(index: Index, tree: Tree) -> int | None:
    """The id of an unfinished tree of the same root, realm and terms, if there is one."""
    assert tree.root is not None
    return index.value(
        "SELECT id FROM trees WHERE root = ? AND realm = ? AND readers = ?"
        ' AND "group" = ? AND public = ? AND +pinned = ? AND +state = ?',
        *(tree.root.to_bytes(), tree.realm, "\n".join(sorted(tree.readers))),
        *(tree.group, tree.public, tree.pinned, PARTIAL),
    )


def complete(db: Connection, tree: Tree, now_us: int) -> bool:
    """Save a tree that has become complete, and return whether it replaced another tree.

    A tree with the same root, realm and terms is dropped. The new tree inherits its pin, its later expiry time, its
    name and its origin. A pinned tree also replaces recovered content.
    """
    assert tree.root is not None
    same = (
        tree.root.to_bytes(),
        tree.realm,
        "\n".join(sorted(tree.readers)),
        tree.group,
        tree.public,
        COMPLETE,
        tree.id,
    )
    others = db.execute(
        f"SELECT {COLUMNS} FROM trees WHERE root = ? AND realm = ? AND readers = ?"
        ' AND "group" = ? AND public = ? AND +state = ? AND id <> ?',
        same,
    ).fetchall()
    for other in map(from_row, others):
        tree = replace(
            tree,
            pinned=tree.pinned or other.pinned,
            replicas=max(tree.replicas, other.replicas),
            name=tree.name or other.name,
            origin=tree.origin or other.origin,
            expires_us=max(tree.expires_us, other.expires_us) if tree.expires_us and other.expires_us else 0,
        )
        db.execute("UPDATE trees SET state = ? WHERE id = ?", (DROPPED, other.id))
    replaced = bool(others)
    if tree.pinned and "/" not in tree.realm:  # added again by the user, and not a replica
        query = f"UPDATE trees SET state = {DROPPED} WHERE root = ? AND realm = '{RECOVERED}'"
        replaced |= db.execute(query, (same[0],)).rowcount > 0
    save(db, tree, now_us)
    return replaced


def listed(index: Index, root: Cid | None, realm: str | None) -> Iterator[Tree]:
    """Yield trees, oldest first, optionally filtered by root and realm. Concurrent changes may be missed."""
    conditions, given = ["id > ?", f"state <> {DROPPED}"], list[object]()
    if root is not None:
        conditions, given = [*conditions, "root = ?"], [root.to_bytes()]
    if realm is not None:
        conditions, given = [*conditions, "realm = ?"], [*given, realm]
    query = f"SELECT {COLUMNS} FROM trees WHERE {' AND '.join(conditions)} ORDER BY id LIMIT {PAGE}"
    last = 0
    while True:
        with index.reading() as db:
            rows = db.execute(query, (last, *given)).fetchall()
        yield from map(from_row, rows)
        if len(rows) < PAGE:
            return
        last = rows[-1][0]


def holding(index: Index, digest: bytes, realm: str) -> list[Tree]:
    """Return the trees of a realm that contain a block. Trees with equal terms are represented by one."""
    with index.reading() as db:
        rows = db.execute(
            f"SELECT {COLUMNS} FROM trees WHERE realm = ?2 AND state <> {DROPPED} AND id IN ({HOLDERS})"
            ' GROUP BY readers, "group", public, state',
            (digest, realm),
        ).fetchall()
    return [from_row(row) for row in rows]


def lose(db: Connection, blocks: list[tuple[int]]) -> None:
    """Forgets blocks that can't be read any more, and notes which trees lack them."""
    query = "SELECT tree, digest FROM members JOIN blocks ON blocks.id = block WHERE block = ?"
    note_lost(db, [row for block in blocks for row in db.execute(query, block)])
    db.executemany("DELETE FROM members WHERE block = ?", blocks)
    db.executemany("DELETE FROM blocks WHERE id = ?", blocks)


def note_lost(db: Connection, lost: list[tuple[int, bytes]]) -> None:
    """Marks trees as damaged. Each item is a tree and the digest of a block that it lacks."""
    db.executemany("INSERT OR IGNORE INTO lost(tree, digest) VALUES (?, ?)", lost)
    db.executemany(f"INSERT OR IGNORE INTO meta VALUES ('{DAMAGED}' || ?, {TRACKED})", {(tree,) for tree, _ in lost})


def regain(db: Connection, digests: Iterable[bytes]) -> list[tuple[bytes, int]]:
    """Record that blocks are in the store again. Return a digest and a tree for each loss that is repaired."""
    if db.execute("SELECT 1 FROM lost LIMIT 1").fetchone() is None:
        return []
    found = [
        row for digest in digests for row in db.execute("SELECT digest, tree FROM lost WHERE digest = ?", (digest,))
    ]
    db.executemany("DELETE FROM lost WHERE digest = ? AND tree = ?", found)
    trees = {tree for _, tree in found if lives(db, tree)}
    db.executemany(
        f"DELETE FROM meta WHERE name = '{DAMAGED}' || ?1 AND value = {TRACKED}"
        " AND NOT EXISTS (SELECT 1 FROM lost WHERE tree = ?1)",
        [(tree,) for tree in trees],
    )
    return [(digest, tree) for digest, tree in found if tree in trees]


def damaged(index: Index, blocks: Iterable[bytes]) -> tuple[Tree, ...]:
    """The complete trees that have lost blocks, or that hold one of these."""
    marked = f"SELECT substr(name, {len(DAMAGED) + 1}) + 0 FROM meta WHERE name > ?1 AND name < ?1 || '~'"
    query = f"SELECT {COLUMNS} FROM trees WHERE +state = {COMPLETE} AND +root NOT NULL AND id IN "
    with index.reading() as db:
        rows = {*db.execute(f"{query}({marked})", (DAMAGED,))}
        for digest in blocks:
            rows.update(db.execute(f"{query}({HOLDERS})", (digest,)))
    return tuple(map(from_row, sorted(rows)))


def unfinished(index: Index) -> set[int]:
    """The ids of the trees that were begun and not finished."""
    with index.reading() as db:
        return {tree for (tree,) in db.execute(f"SELECT id FROM trees WHERE state = {PARTIAL}")}


def are_gone(db: Connection, trees: list[tuple[int]]) -> None:
    """Delete trees whose blocks were released."""
    db.executemany("DELETE FROM trees WHERE id = ?", trees)
    db.executemany("DELETE FROM lost WHERE tree = ?", trees)
    db.executemany(f"DELETE FROM meta WHERE name = '{DAMAGED}' || ?", trees)


def is_damaged(index: Index, tree: int) -> bool:
    """Whether a tree has lost blocks since it was complete."""
    return index.value("SELECT 1 FROM meta WHERE name = ?", f"{DAMAGED}{tree}") is not None


def have_terms_of(index: Index, tree: Tree) -> bool:
    """Whether all trees are of the tree's realm, and either for all members or for the same readers and group."""
    own = "\n\n".join((tree.realm, "\n".join(sorted(tree.readers)), tree.group))
    first, last = sorted((own, f"{tree.realm}\n\n\n\n"))
    terms = 'realm || char(10, 10) || readers || char(10, 10) || "group"'  # as in the index
    others = ((f"{terms} < ?", first), (f"{terms} > ? AND {terms} < ?", first, last), (f"{terms} > ?", last))
    return all(index.row(f"SELECT 1 FROM trees WHERE {query} LIMIT 1", *given) is None for query, *given in others)


def restrict(index: Index, tree: int, readers: tuple[str, ...]) -> None:
    """Sets who may read a tree."""
    with index.changing() as db:
        db.execute("UPDATE trees SET readers = ? WHERE id = ?", ("\n".join(sorted(readers)), tree))


def pin(index: Index, root: Cid, realm: str, *, pinned: bool) -> bool:
    """Pins or unpins the complete trees of a root, also recovered ones. Returns whether there are any."""
    with index.changing(counted=True) as db:
        query = f"UPDATE trees SET pinned = ? WHERE root = ? AND realm IN (?, '{RECOVERED}') AND +state = ?"
        return db.execute(query, (pinned, root.to_bytes(), realm, COMPLETE)).rowcount > 0

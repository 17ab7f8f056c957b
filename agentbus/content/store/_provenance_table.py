"""The provenance statements of a store. They stay when their content is removed.

A result must still lead to its inputs after the intermediate results were collected, and equal content can be made
twice from different inputs. A tree has room for one statement only and disappears with its content, so a trigger copies
each statement into a table of its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from .._cid import Cid

if TYPE_CHECKING:
    from sqlite3 import Connection

    from ._index import Index

PAGE = 1000
"""Statements that one query lists."""
MAX_SENT = 128 << 10
"""Bytes of further statements that accompany a fetched copy."""
EXISTS = "SELECT 1 FROM sqlite_master WHERE name = 'statement_added'"
STATED = "state = 1 AND length(origin) > 0"
"""Selects the complete trees that have a statement."""
INSERT = (
    "INSERT INTO statements(root, realm, envelope) SELECT {0}, {1}, {2}"
    " WHERE NOT EXISTS (SELECT 1 FROM statements WHERE root = {0} AND realm = {1} AND envelope = {2})"
)
SCHEMA = (
    "CREATE TABLE statements(id INTEGER PRIMARY KEY, root BLOB NOT NULL, realm TEXT NOT NULL, envelope BLOB NOT NULL)",
    "CREATE INDEX statements_root ON statements(root)",
    "INSERT INTO statements(root, realm, envelope)"
    f" SELECT root, realm, origin FROM trees WHERE {STATED} GROUP BY root, realm, origin ORDER BY min(id)",
    "CREATE TRIGGER statement_added AFTER INSERT ON trees WHEN new.state = 1 AND length(new.origin) > 0"
    f" BEGIN {INSERT.format('new.root', 'new.realm', 'new.origin')}; END",
)


def prepare(db: Connection) -> None:
    """Creates the table if the index lacks it, with the statements that the trees have."""
    if db.execute(EXISTS).fetchone():
        return
    with db:
        db.execute("BEGIN IMMEDIATE")
        if not db.execute(EXISTS).fetchone():
            for command in SCHEMA:
                db.execute(command)


def add(index: Index, root: Cid, realm: str, envelopes: Sequence[bytes]) -> None:
    """Stores statements that came with a fetched copy."""
    if rows := [(root.to_bytes(), realm, envelope) for envelope in _fitting(envelopes)]:
        with index.changing() as db:
            db.executemany(INSERT.format("?1", "?2", "?3"), rows)


def listed(index: Index, root: Cid | None, realm: str | None) -> Iterator[tuple[Cid, bytes]]:
    """The envelopes about one root or about all, oldest first, each with its root."""
    source = "statements"
    if index.row(EXISTS) is None:  # A stored index that is opened read-only cannot be migrated.
        source = f"(SELECT id, root, realm, origin AS envelope FROM trees WHERE {STATED})"
    filters = {"root": root and root.to_bytes(), "realm": realm}
    given = {column: value for column, value in filters.items() if value is not None}
    conditions = "".join(f" AND {column} = ?" for column in given)
    query = f"SELECT id, root, envelope FROM {source} WHERE id > ?{conditions} ORDER BY id LIMIT {PAGE}"
    last = 0
    while True:
        with index.reading() as db:
            rows = db.execute(query, (last, *given.values())).fetchall()
        yield from ((Cid.read(about)[0], envelope) for _, about, envelope in rows)
        if len(rows) < PAGE:
            return
        last = rows[-1][0]


def others(statements: Iterable[tuple[Cid, bytes]], origin: bytes) -> list[bytes]:
    """The oldest envelopes besides `origin`, up to `MAX_SENT` bytes."""
    return list(_fitting(envelope for _, envelope in statements if envelope != origin))


def _fitting(envelopes: Iterable[bytes]) -> Iterator[bytes]:
    room = MAX_SENT
    for envelope in envelopes:
        if (room := room - len(envelope)) < 0:
            return
        if envelope:
            yield envelope

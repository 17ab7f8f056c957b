"""The index of a store, in SQLite: where each block is, and which trees hold it.

A block is in the index as long as a tree holds it. Its digest is indexed by the first eight bytes alone, which halves
what a random insertion writes; triggers count the bytes of each segment that are still in use.

Transactions that give data a reason to stay are counted, in the index and in the file ``generation``. An index with a
lower count than that file was lost or restored from a backup. It is stale until a repair.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...errors import ContentFailed, ContentStoreFull
from . import _machine_info, _provenance_table
from ._segments import BlockLocation, Descriptor, alone, open_or_create, sync_folder
from ._sqlite_connections import IndexConnections

if TYPE_CHECKING:
    from sqlite3 import Connection

VERSION = 1
"""The version of the store's format. A store with another version is never changed."""
ASKED = 500
"""The number of blocks that one query looks up."""
STALE = "stale below"
"""The entry in `meta` of a stale index: the first id of the trees that were begun after that was noticed."""

SCHEMA = """
CREATE TABLE meta(name TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE segments(number INTEGER PRIMARY KEY, length INTEGER NOT NULL, used INTEGER NOT NULL DEFAULT 0);
CREATE TABLE blocks(id INTEGER PRIMARY KEY, digest BLOB NOT NULL, segment INTEGER NOT NULL, offset INTEGER NOT NULL,
    length INTEGER NOT NULL);
CREATE INDEX blocks_digest ON blocks(substr(digest, 1, 8));
CREATE INDEX blocks_segment ON blocks(segment);
CREATE TABLE trees(id INTEGER PRIMARY KEY, root BLOB, realm TEXT NOT NULL, readers TEXT NOT NULL,
    "group" TEXT NOT NULL, public INTEGER NOT NULL, pinned INTEGER NOT NULL, replicas INTEGER NOT NULL,
    name TEXT NOT NULL, size INTEGER NOT NULL, added_us INTEGER NOT NULL, expires_us INTEGER NOT NULL,
    origin BLOB NOT NULL, state INTEGER NOT NULL, used_us INTEGER NOT NULL);
CREATE INDEX trees_root ON trees(root, realm);
CREATE INDEX trees_terms ON trees(realm || char(10, 10) || readers || char(10, 10) || "group");
CREATE INDEX trees_used ON trees(state, pinned, used_us);
CREATE INDEX trees_expiring ON trees(expires_us) WHERE expires_us > 0;
CREATE TABLE members(tree INTEGER NOT NULL, block INTEGER NOT NULL, PRIMARY KEY(tree, block)) WITHOUT ROWID;
CREATE INDEX members_block ON members(block);
CREATE TRIGGER block_added AFTER INSERT ON blocks BEGIN
    UPDATE segments SET used = used + new.length WHERE number = new.segment; END;
CREATE TRIGGER block_removed AFTER DELETE ON blocks BEGIN
    UPDATE segments SET used = used - old.length WHERE number = old.segment; END;
CREATE TRIGGER block_moved AFTER UPDATE OF segment ON blocks BEGIN
    UPDATE segments SET used = used - old.length WHERE number = old.segment;
    UPDATE segments SET used = used + new.length WHERE number = new.segment; END;
"""
ADDITIONS = """
CREATE TABLE IF NOT EXISTS lost(digest BLOB NOT NULL, tree INTEGER NOT NULL, PRIMARY KEY(digest, tree)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS lost_tree ON lost(tree);
"""
"""Tables that a stored index may lack until it is opened. `lost` says which trees miss which damaged blocks."""
FIND = "SELECT segment, offset, length FROM blocks WHERE substr(digest, 1, 8) = substr(?1, 1, 8) AND digest = ?1"
BLOCK_ID = "SELECT id FROM blocks WHERE substr(digest, 1, 8) = substr(?1, 1, 8) AND digest = ?1"
SET = "INSERT OR REPLACE INTO meta VALUES (?, ?)"


class Index:
    """The SQLite index of a store, which is created if it is missing. Any thread may use it.

    Args:
        read_only: never create or change a file.
        shared: whether another process is known to have the store open.

    Attributes:
        store_id: Distinguishes this store from all other stores, including its copies.

    Raises:
        ContentFailed: The file has another version, is not an index, or is unusable.
        OSError: Another file of the store is unusable.
    """

    def __init__(self, path: Path, *, read_only: bool = False, shared: bool = False) -> None:
        self._path = path
        self._generation: Descriptor | None = None
        self._connections = IndexConnections(path, read_only=read_only)
        try:
            if read_only:
                self._check_version(self.value("PRAGMA user_version"))
                copied = self._is_copy(_machine_info.location(path.parent))
                self.store_id = _machine_info.location(path.parent)[1] * 2 if copied else str(self._meta("id"))
            else:
                with alone(path.with_name("lock")):  # Other processes may be creating the index, too.
                    self._prepare(shared=shared)
                self.store_id = str(self._meta("id"))
        except BaseException:
            self._connections.close()
            raise

    def _prepare(self, *, shared: bool) -> None:
        folder = self._path.parent
        with self._connections.writing, self.failing():
            db = self._connections.writer()
            _machine_info.give_to_owner(self._path, folder / "segments")
            version = int(db.execute("PRAGMA user_version").fetchone()[0])
            if version == 0 and db.execute("SELECT count(*) FROM sqlite_master").fetchone()[0] == 0:
                self._create(db)
            else:
                self._check_version(version)
                db.executescript(ADDITIONS)
            _provenance_table.prepare(db)
        with suppress(OSError):  # the disk is full
            self._generation = open_or_create(folder / "generation", folder / "segments")
        if self._is_behind():
            self._mark_stale()
        if not shared:  # All processes of a store must report one id.
            with suppress(ContentStoreFull):
                self._locate()

    def _create(self, db: Connection) -> None:
        db.execute("PRAGMA auto_vacuum = INCREMENTAL")
        db.execute("PRAGMA journal_mode = WAL")
        location = " ".join(_machine_info.location(self._path.parent))
        db.executescript(f"BEGIN IMMEDIATE; {SCHEMA} {ADDITIONS}")
        db.executemany(SET, [("id", secrets.token_hex(16)), ("next tree", 1), ("location", location)])
        db.execute(f"PRAGMA user_version = {VERSION}")
        db.execute("COMMIT")
        sync_folder(self._path.parent)

    def _check_version(self, version: int) -> None:
        if version != VERSION:
            age = "a newer agentbus: update this one" if version > VERSION else "another agentbus: use that one"
            raise ContentFailed(
                f"the content store {self._path.parent} has format {version}, and this agentbus reads format {VERSION}."
                f" It belongs to {age}, or choose another folder. Nothing was changed"
            )

    def _meta(self, name: str) -> Any:
        return self.value("SELECT value FROM meta WHERE name = ?", name)

    def _is_copy(self, location: tuple[str, str]) -> bool:
        exact, _, lasting = str(self._meta("location") or "").partition(" ")
        return not _machine_info.is_same_location((exact, lasting), location)

    def _locate(self) -> None:
        """Gives a copy of a store an id of its own. Otherwise replicas in both would count as one."""
        location = _machine_info.location(self._path.parent)
        if self._meta("location") != " ".join(location):
            renewed = [("id", secrets.token_hex(16))] if self._is_copy(location) else []
            with self.changing() as db:
                db.executemany(SET, [("location", " ".join(location)), *renewed])

    def _counted_outside(self) -> int:
        try:
            return int.from_bytes(self._path.with_name("generation").read_bytes()[:8])
        except OSError:
            return 0

    def _is_behind(self) -> bool:
        return self._counted_outside() > (self._meta("generation") or 0)  # in this order, as others may commit

    def _mark_stale(self) -> None:
        with self.changing() as db:
            db.execute(SET, ("generation", self._counted_outside()))
            if os.listdir(self._path.with_name("segments")):
                db.execute("INSERT OR REPLACE INTO meta SELECT ?, value FROM meta WHERE name = 'next tree'", (STALE,))

    def is_stale(self) -> bool:
        """Whether the index was lost or replaced by an older one since the last repair."""
        return self._meta(STALE) is not None or self._is_behind()

    @property
    def inherited(self) -> bool:
        """Whether the parent of this process has opened it."""
        return self._connections.inherited

    def close(self) -> None:
        """Close all connections."""
        self._connections.close()
        self._generation = None

    @contextmanager
    def failing(self) -> Generator[None]:
        """Turns errors of SQLite into `ContentStoreFull` and `ContentFailed`."""
        import sqlite3  # Some builds of Python lack this module, and must still run nodes without content.

        try:
            yield
        except sqlite3.Error as error:
            self._connections.check()
            code = getattr(error, "sqlite_errorcode", 0)
            if code in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_WRITE, sqlite3.SQLITE_IOERR_SHMSIZE):
                raise ContentStoreFull(
                    f"no room on the disk for {self._path.parent} ({error}). Free some disk space"
                ) from error
            raise ContentFailed(
                f"the index {self._path} can't be used ({error}). Check the disk. If the index is damaged, move the"
                " files index.db* away and run `agentbus content verify --repair`, or move the folder away"
            ) from error

    @contextmanager
    def changing(self, *, counted: bool = False) -> Generator[Connection]:
        """Run the block in a transaction, which is durable afterwards and is rolled back on an exception.

        Args:
            counted: Whether an index that lacks this transaction counts as stale.
        """
        with self._connections.writing, self.failing():
            db = self._connections.writer()
            db.execute("BEGIN IMMEDIATE")
            try:
                yield db
                generation = _count(db) if counted else 0
                db.execute("COMMIT")
            except BaseException:
                if db.in_transaction:
                    db.execute("ROLLBACK")
                raise
            if counted and (file := self._generation) is not None:
                with suppress(OSError):
                    os.pwrite(file, generation.to_bytes(8), 0)

    @contextmanager
    def reading(self) -> Generator[Connection]:
        """Lend a connection for queries, which writers do not block. Do not use the index otherwise in the block."""
        with self.failing():
            db = self._connections.take()
            try:
                yield db
            finally:
                self._connections.give(db)

    def row(self, query: str, *given: object) -> tuple[Any, ...] | None:
        """Return the first row of a query, or None."""
        try:
            db = self._connections.take()
            try:
                return db.execute(query, given).fetchone()
            finally:
                self._connections.give(db)
        except Exception:
            with self.failing():
                raise

    def value(self, query: str, *given: object) -> Any:
        """Return the first value of the first row of a query, or None."""
        row = self.row(query, *given)
        return row[0] if row else None

    def reserve(self, count: int) -> int:
        """Reserve `count` tree ids that no process will use again, and return the first."""
        with self.changing() as db:
            first = int(db.execute("SELECT value FROM meta WHERE name = 'next tree'").fetchone()[0])
            db.execute("UPDATE meta SET value = ? WHERE name = 'next tree'", (first + count,))
            return first

    def find(self, digest: bytes) -> BlockLocation | None:
        """Return the location of a block, or None."""
        row = self.row(FIND, digest)
        return BlockLocation(*row) if row else None

    def length(self, segment: int) -> int | None:
        """The committed bytes of a segment; None if the index does not know the segment."""
        return self.value("SELECT length FROM segments WHERE number = ?", segment)

    def lengths(self) -> dict[int, int]:
        """The committed bytes of each segment."""
        with self.reading() as db:
            return dict(db.execute("SELECT number, length FROM segments").fetchall())

    def known(self, digests: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the given digests that are in the index, in any order."""
        asked = list(digests)
        with self.reading() as db:
            for at in range(0, len(asked), ASKED):
                some = asked[at : at + ASKED]
                marks = ", ".join(["?"] * len(some))
                query = f"SELECT digest FROM blocks WHERE substr(digest, 1, 8) IN ({marks})"
                wanted = set(some)
                for (digest,) in db.execute(query, [each[:8] for each in some]):
                    if digest in wanted:
                        yield digest

    def occupied(self) -> int:
        """Return the bytes on disk of the segments and of the used pages of the index."""
        with self.reading() as db:
            sizes = [
                db.execute(f"PRAGMA {name}").fetchone()[0] for name in ("page_count", "freelist_count", "page_size")
            ]
            stored = db.execute("SELECT total(length) FROM segments").fetchone()[0]
            return int(stored) + (sizes[0] - sizes[1]) * sizes[2]

    def shrink(self) -> None:
        """Gives unused pages of the index back to the disk."""
        with self._connections.writing, suppress(ContentFailed), self.failing():
            db = self._connections.writer()
            db.execute("PRAGMA incremental_vacuum").fetchall()
            db.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()


def _count(db: Connection) -> int:
    db.execute("INSERT INTO meta VALUES ('generation', 1) ON CONFLICT(name) DO UPDATE SET value = value + 1")
    return int(db.execute("SELECT value FROM meta WHERE name = 'generation'").fetchone()[0])

"""Disk space accounting: what a store may evict, when its disk is low on space, and the disk reserve."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from ...errors import ContentStoreFull
from .._cid import Cid
from ._index import STALE, Index
from ._machine_info import free_space, give_to_owner
from ._process_leases import LeaseSnapshot
from ._tree_table import COMPLETE, DROPPED, HOLDERS, PARTIAL

if TYPE_CHECKING:
    from sqlite3 import Connection


RESERVE_BYTES = 8 << 20
"""The size of the reserve file, which does not count against the limit of the store."""


IDLE_US = 600 * 1_000_000
"""An unfinished download may be evicted if nothing was added to it for this long."""
LOW, LOW_PART = 1 << 30, 20
"""A disk is low on space with less than `LOW` bytes free, or a twentieth of its size if that is less."""
CHECK_BYTES = 1 << 20
"""Bytes that are written between two checks of the disk."""
FUTILE_BYTES = 64 << 20
"""The maximum number of bytes between two checks after an eviction that could not free enough."""


class EvictionRules:
    """SQL conditions on the table of trees that select what may be removed.

    Attributes:
        unspared: the tree is not being read, and does not come from a stale index.
        abandoned: the tree is unfinished, and its writer has ended.
        left: the tree is unfinished, and abandoned or idle.
        evictable: the tree goes if its room is needed.
    """

    def __init__(self, db: Connection, leased: LeaseSnapshot, now_us: int) -> None:
        read: set[int] = set()
        for root in leased.read:
            found = db.execute(f"{HOLDERS} UNION SELECT id FROM trees WHERE root = ?2", (root.digest, root.to_bytes()))
            read.update(tree for (tree,) in found)
        (first,) = db.execute("SELECT value FROM meta WHERE name = ?", (STALE,)).fetchone() or (0,)
        self.unspared = f"(+id >= {int(first)} AND +id NOT IN ({', '.join(map(str, read))}))"
        self.abandoned = f"(state = {PARTIAL} AND id IN ({', '.join(map(str, leased.abandoned))}))"
        self.left = f"({self.abandoned} OR state = {PARTIAL} AND pinned = 0 AND used_us <= {now_us - IDLE_US})"
        self.evictable = (
            f"(state = {DROPPED} OR {self.unspared} AND (state = {COMPLETE} AND pinned = 0 OR {self.left}))"
        )


def evictable_bytes(index: Index, leased: LeaseSnapshot, now_us: int, *, exact: bool) -> int:
    """Bytes that an eviction can free. Without `exact`, a lower bound that does not visit every block."""
    with index.reading() as db:
        kept = f"FROM trees WHERE NOT {EvictionRules(db, leased, now_us).evictable}"
        counted = kept if exact else f"{kept} AND state = {PARTIAL}"
        blocks = f"SELECT block FROM members WHERE tree IN (SELECT id {counted})"
        (needed,) = db.execute(f"SELECT total(length) FROM blocks WHERE id IN ({blocks})").fetchone()
        if not exact:
            needed += db.execute(f"SELECT total(size) {kept} AND state = {COMPLETE}").fetchone()[0]
        return max(int(db.execute("SELECT total(length) FROM segments").fetchone()[0] - needed), 0)


def are_kept(index: Index, leased: LeaseSnapshot, now_us: int, cids: Sequence[Cid]) -> list[bool]:
    """For each block, whether the store has it and would not evict it."""
    with index.reading() as db:
        query = (
            f"SELECT 1 FROM trees WHERE id IN ({HOLDERS}) AND NOT {EvictionRules(db, leased, now_us).evictable} LIMIT 1"
        )
        return [db.execute(query, (cid.digest,)).fetchone() is not None for cid in cids]


class DiskMonitor:
    """Watches the free space of a store's disk, which other programs fill as well."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._unchecked = 0

    @property
    def free(self) -> int:
        """Bytes that can be written."""
        return free_space(self._folder)[0]

    def shortage(self, size: int) -> int:
        """Bytes to evict so that the disk is not low on space after `size` more bytes."""
        free, total = free_space(self._folder)
        low = min(LOW, total // LOW_PART)
        lacking = low + size - free
        return max(lacking, low // 4) if lacking > 0 else 0

    def is_check_due(self, size: int) -> bool:
        """Count a write. Returns whether the disk should be checked first."""
        self._unchecked -= size
        if self._unchecked >= 0:
            return False
        self._unchecked = CHECK_BYTES
        return True

    def back_off(self) -> None:
        """Check less often, because nothing is left to evict."""
        self._unchecked = min(self.free // 2, FUTILE_BYTES)


class DiskReserve:
    """A file that reserves disk space. It is deleted when the space is needed, and recreated afterwards.

    SQLite writes before it deletes, so without a reserve nothing could be removed from a full disk.
    """

    def __init__(self, path: Path, *, read_only: bool = False) -> None:
        self._path = path
        if not read_only:
            self._hold()

    def _hold(self, size: int = RESERVE_BYTES) -> None:
        """Grows the file to `size` bytes if the disk has room for them."""
        before = 0
        try:
            before = self._path.stat().st_size if self._path.exists() else 0
            if before >= size:
                return
            with self._path.open("ab") as file:
                give_to_owner(self._path, self._path.with_name("segments"))
                if allocate := getattr(os, "posix_fallocate", None):  # macOS has none
                    allocate(file.fileno(), 0, size)
                else:
                    file.write(bytes(size - before))
        except OSError:
            with suppress(OSError):
                if before:
                    os.truncate(self._path, before)
                else:
                    self._path.unlink()

    def lend[Result](self, remove: Callable[[], Result]) -> Result:
        """Call `remove`. If the disk is full, release the reserve and call it once more."""
        try:
            return remove()
        except ContentStoreFull:
            if not self._path.exists():
                raise
            self._path.unlink(missing_ok=True)
            try:
                return remove()
            finally:
                for eighths in range(1, 9):  # keep what fits, or the program that filled the disk takes it all
                    self._hold(RESERVE_BYTES * eighths // 8)

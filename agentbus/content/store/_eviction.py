"""Evict the least recently used content to keep a store under its limit, and its disk from filling up."""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress

from ...errors import ContentFailed, ContentStoreFull
from .._cid import Cid
from ._disk_space import DiskMonitor, DiskReserve, evictable_bytes
from ._garbage_collection import Collection, reclaim, sweep
from ._group_commit_writer import StoreParts, StoreWriter
from ._index import Index
from ._segments import failing

NOTED = 256
"""The number of reads after which access times are written to the index."""
EVERY_US = 60 * 1_000_000
"""The resolution of a tree's access time, in microseconds."""


class AccessTimes:
    """Records when trees were read, so that the least recently used trees are evicted first.

    Reading a tree always starts at its root, so only reads of roots count.
    """

    def __init__(self, index: Index, now_us: Callable[[], int]) -> None:
        self._index = index
        self._now_us = now_us
        self._noted: dict[Cid, None] = {}
        self._flushed_us = now_us()

    def note(self, cid: Cid) -> None:
        """Record that a block was read."""
        self._noted[cid] = None
        if len(self._noted) >= NOTED or self._now_us() - self._flushed_us >= EVERY_US:
            self.tell()

    def tell(self) -> None:
        """Write the access times to the index, where the stored time is older than `EVERY_US`."""
        now_us = self._flushed_us = self._now_us()
        noted, self._noted = self._noted, {}
        if not noted:
            return
        roots = [cid.to_bytes() for cid in noted]
        marks = ", ".join(["?"] * len(roots))
        with suppress(ContentFailed):  # Reading must still work on a full disk.
            with self._index.reading() as db:
                query = f"SELECT id FROM trees WHERE root IN ({marks}) AND +used_us <= ?"
                old = db.execute(query, (*roots, now_us - EVERY_US)).fetchall()
            if old:
                with self._index.changing() as db:
                    db.executemany(f"UPDATE trees SET used_us = {now_us} WHERE id = ?", old)


class Evictor:
    """Runs the garbage collections of one open store. Methods raise `ContentFailed`."""

    def __init__(self, parts: StoreParts, writer: StoreWriter, reads: AccessTimes, reserve: DiskReserve) -> None:
        self._parts = parts
        self._writer = writer
        self._reads = reads
        self._reserve = reserve
        self._disk = DiskMonitor(parts.folder)

    def can_take(self, size: int) -> bool:
        """Whether `size` more bytes fit, if need be after evicting all that may be evicted. Evicts nothing."""
        self._writer.measure()
        lacking = size - min(self._writer.room, self._disk.free)
        if lacking <= 0:
            return True
        self._writer.commit()
        leased, now_us = self._parts.leases.current(), self._parts.now_us()
        return any(
            evictable_bytes(self._parts.index, leased, now_us, exact=exact) >= lacking for exact in (False, True)
        )

    def collect(self, most: int | None, progress: Callable[[int], None] | None = None) -> int:
        """See `Collection.run`. Returns by how many bytes the store is smaller."""
        return self._reserve.lend(lambda: self._collect(most, progress))

    def release_space(self) -> None:
        """Give the space of dropped trees back to the disk. On a full disk, that is left to a later collection."""

        def release() -> None:
            with failing(self._parts.folder):
                sweep(self._parts.index)
                reclaim(self._parts.index, self._parts.segments, self._parts.segment_size, None)

        with suppress(ContentStoreFull):
            self._reserve.lend(release)
        self._writer.measure()

    def before_write(self, size: int) -> None:
        """Call `relieve_disk` once in a while."""
        if self._disk.is_check_due(size):
            self.relieve_disk(size)

    def relieve_disk(self, size: int) -> None:
        """Evict copies if `size` more bytes would leave the disk low on space."""
        if shortage := self._disk.shortage(size):
            with suppress(ContentStoreFull):  # the write itself may still succeed
                if self._evict(shortage, messages=False) >= shortage:
                    return
            self._disk.back_off()

    def after_failed_write(self, error: ContentStoreFull) -> bool:
        """Evict after another program has filled the disk, or a quota was used up. Returns whether to try again."""
        too_large = isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.EFBIG
        return not too_large and self._evict(self._parts.segment_size, messages=True) > 0

    def _evict(self, size: int, *, messages: bool) -> int:
        """Free `size` bytes if possible. Returns the bytes of data that were freed."""

        def evict() -> int:
            self._writer.commit()
            before = sum(self._parts.index.lengths().values())
            self._collect(self._parts.index.occupied() - size, None, messages=messages)
            return before - sum(self._parts.index.lengths().values())

        return self._reserve.lend(evict)

    def _collect(self, most: int | None, progress: Callable[[int], None] | None, *, messages: bool = True) -> int:
        self._writer.commit()
        self._reads.tell()
        before = self._parts.index.occupied()
        collection = Collection(
            self._parts.index,
            self._parts.segments,
            self._parts.leases,
            size=self._parts.segment_size,
            now_us=self._parts.now_us(),
            progress=progress,
        )
        with failing(self._parts.folder):
            collection.run(most, messages=messages)
        self._writer.measure()
        return before - self._parts.index.occupied()

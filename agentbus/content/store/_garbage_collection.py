"""Garbage collection: remove unwanted content, and return its space to the disk.

Each step is a separate transaction, so any process can continue after another one was killed. A tree is first marked as
dropped. Then its blocks are removed from the index in batches. Finally, sparse segments are compacted. Content that is
being read is spared, and so is data that the index does not know.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from typing import TYPE_CHECKING

from ...errors import ContentFailed
from ._disk_space import EvictionRules
from ._index import BLOCK_ID, Index
from ._process_leases import StoreLeases
from ._segments import BlockLocation, Descriptor, Segment, Segments, release
from ._tree_table import COMPLETE, DROPPED, PARTIAL, are_gone, lose, unfinished
from ._write_batch import is_garbage, record_segments

if TYPE_CHECKING:
    from sqlite3 import Connection

ABANDONED_US = 24 * 3600 * 1_000_000
"""How long an unfinished tree is kept after its last write, in microseconds."""
STEP = 1 << 14
"""The maximum number of rows per transaction, so that other processes can write in between."""
DENSE = 0.9
"""A segment is compacted only if less than this fraction of it is in use."""


class Collection:
    """One garbage collection. After an exception (`ContentFailed`, `OSError`), the next collection continues.

    Args:
        size: The size of a segment in bytes.
        progress: Called with the number of blocks that were checked.
    """

    def __init__(
        self,
        index: Index,
        segments: Segments,
        leases: StoreLeases,
        *,
        size: int,
        now_us: int,
        progress: Callable[[int], None] | None = None,
    ) -> None:
        self._index = index
        self._segments = segments
        self._leases = leases
        self._size = size
        self._now_us = now_us
        self._progress = progress

    def run(self, most: int | None, *, messages: bool = True) -> None:
        """Remove stale trees, and then unpinned trees until the store has at most `most` bytes.

        Args:
            most: With None, remove all unpinned trees except those with an expiry time. These are messages, which other
                nodes may be fetching.
            messages: Whether trees with an expiry time may be evicted early to reach `most`.
        """
        index, segments = self._index, self._segments
        tidy(index, segments)
        self._drop_stale()
        sweep(index, self._progress)
        if most is None:
            while self._drop_unpinned():
                sweep(index, self._progress)
            segments.prune_manifests()
        reclaim(index, segments, self._size, most)
        while most is not None and (excess := index.occupied() - most) > 0 and self._evict(excess, messages):
            sweep(index, self._progress)
            reclaim(index, segments, self._size, most)
        self._leases.prune(lambda: unfinished(index))
        index.shrink()

    @contextmanager
    def _choosing(self) -> Generator[tuple[Connection, EvictionRules]]:
        with self._leases.frozen() as leased, self._index.changing() as db:
            yield db, EvictionRules(db, leased, self._now_us)

    def _drop_stale(self) -> None:
        """Drops trees that have expired, additions that were killed, and downloads that were left for a day."""
        with self._choosing() as (db, rules):
            for condition in (
                f"expires_us > 0 AND expires_us <= {self._now_us} AND +pinned = 0 AND +state = {COMPLETE}",
                f"state = {PARTIAL} AND used_us <= {self._now_us - ABANDONED_US}",
                f"{rules.abandoned} AND +pinned = 1",
            ):
                db.execute(f"UPDATE trees SET state = {DROPPED} WHERE {condition} AND {rules.unspared}")

    def _drop_unpinned(self) -> bool:
        """Drops unpinned trees that do not expire, and abandoned ones. Returns False if there were none."""
        with self._choosing() as (db, rules):
            unwanted = f"(state = {COMPLETE} AND pinned = 0 AND +expires_us = 0 OR {rules.abandoned})"
            query = f"SELECT id FROM trees WHERE {unwanted} AND {rules.unspared} LIMIT {STEP}"
            return _drop(db, db.execute(query).fetchall())

    def _evict(self, size: int, messages: bool) -> bool:
        """Drop least recently used trees with a total of at least `size` bytes. Return False if there are none.

        Abandoned downloads are dropped only if no complete tree can be dropped.
        """
        with self._choosing() as (db, rules):
            rest = f"AND {rules.unspared} {'' if messages else 'AND +expires_us = 0'} ORDER BY used_us LIMIT {STEP}"
            complete = db.execute(f"SELECT id, size FROM trees WHERE state = {COMPLETE} AND pinned = 0 {rest}")
            if _drop(db, _first(complete.fetchall(), size)):
                return True
            left = db.execute(
                "SELECT id, (SELECT total(length) FROM members JOIN blocks ON blocks.id = block WHERE tree = trees.id)"
                f" FROM trees WHERE {rules.left} {rest}"
            )
            return _drop(db, _first(left.fetchall(), size))


def _first(trees: Iterable[tuple[int, int]], size: int) -> list[tuple[int]]:
    """Return the first trees whose sizes add up to at least `size` bytes."""
    chosen: list[tuple[int]] = []
    for tree, length in trees:
        chosen.append((tree,))
        if (size := size - length) <= 0:
            break
    return chosen


def _drop(db: Connection, trees: list[tuple[int]]) -> bool:
    db.executemany(f"UPDATE trees SET state = {DROPPED} WHERE id = ?", trees)
    return bool(trees)


def sweep(index: Index, progress: Callable[[int], None] | None = None) -> None:
    """Remove dropped trees, and the blocks that no other tree contains. `progress` receives a count of blocks."""
    seen = 0
    while True:
        with index.changing() as db:
            trees = db.execute(f"SELECT id FROM trees WHERE state = {DROPPED} LIMIT {STEP}").fetchall()
            if not trees:
                return
            members: list[tuple[int, int]] = []
            emptied: list[tuple[int]] = []
            for (tree,) in trees:
                left = STEP - len(members)
                found = db.execute("SELECT tree, block FROM members WHERE tree = ? LIMIT ?", (tree, left)).fetchall()
                members += found
                if len(found) == left:
                    break
                emptied.append((tree,))
            db.executemany("DELETE FROM members WHERE tree = ? AND block = ?", members)
            db.executemany(
                "DELETE FROM blocks WHERE id = ?1 AND NOT EXISTS (SELECT 1 FROM members WHERE block = ?1)",
                sorted({(block,) for _, block in members}),
            )
            are_gone(db, emptied)
        seen += len(members)
        if progress:
            progress(seen)


def tidy(index: Index, segments: Segments) -> None:
    """Removes what killed processes had written and not committed. Other bytes that the index does not know stay."""
    for number in segments.longer_than(index.lengths()):
        if segment := segments.lock(number):
            try:
                length = index.length(number)
                if not segments.size(number) or is_garbage(index, segments, number):
                    if length is None:
                        segments.delete(number)
                    else:
                        segment.resume(length)
                        segment.committed()
            finally:
                segment.release()


def reclaim(index: Index, segments: Segments, size: int, most: int | None) -> None:
    """Compact segments, the sparsest first, until the store has at most `most` bytes. Raises `OSError`.

    Live blocks are copied into new segments of `size` bytes. Segments that are being written, or that have bytes
    unknown to the index, are skipped.
    """
    with index.reading() as db:
        found = db.execute(
            "SELECT number, used FROM segments WHERE used < length * ? OR used = 0"
            " ORDER BY used * 1.0 / max(length, 1)",
            (DENSE,),
        )
        sparse = found.fetchall()
    fresh: list[Segment] = []
    try:
        for number, used in sparse:
            if used and most is not None and index.occupied() <= most:  # an empty one costs nothing to delete
                break
            if used <= segments.free() and (segment := segments.lock(number)):
                try:
                    if segments.size(number) <= (index.length(number) or 0):
                        _empty(index, segments, segment, fresh, size)
                finally:
                    segment.release()
    except OSError, ContentFailed:
        release(fresh)
        tidy(index, segments)  # On a full disk, the useless copies would block further work.
        raise
    finally:
        release(fresh)


def _empty(index: Index, segments: Segments, old: Segment, fresh: list[Segment], size: int) -> None:
    descriptor = segments.open(old.number)
    while descriptor is not None:
        with index.reading() as db:
            rows = db.execute(
                f"SELECT id, digest, segment, offset, length FROM blocks WHERE segment = ? LIMIT {STEP}", (old.number,)
            ).fetchall()
        if not rows:
            break
        if not _move(index, segments, descriptor, rows, fresh, size):
            return
    old.condemn()
    with index.changing() as db:
        db.execute("DELETE FROM segments WHERE number = ?", (old.number,))
    segments.delete(old.number)


def _move(
    index: Index,
    segments: Segments,
    source: Descriptor,
    rows: list[tuple[int, bytes, int, int, int]],
    fresh: list[Segment],
    size: int,
) -> bool:
    """Copy blocks into fresh segments, and update the index. Truncated blocks are recorded as lost.

    Return False, with the index unchanged, if a block cannot be read at the moment.
    """
    moved: list[tuple[int, int, int, int]] = []
    damaged: dict[bytes, BlockLocation] = {}
    written: dict[int, Segment] = {}
    for block, digest, *where in rows:
        place = BlockLocation(*where)
        data = source.read(place)
        if data is None:
            return False
        if len(data) != place.length:
            damaged[digest] = place
            continue
        if not fresh or fresh[-1].end >= size:
            fresh.append(segments.create())
        written[fresh[-1].number] = fresh[-1]
        to = fresh[-1].append(digest, data)
        moved.append((to.segment, to.offset, block, place.segment))
    for segment in written.values():
        segment.sync()
    with index.changing() as db:
        record_segments(db, written.values())
        db.executemany("UPDATE blocks SET segment = ?, offset = ? WHERE id = ? AND segment = ?", moved)
        _lose(db, damaged)
    for segment in written.values():
        segment.committed()
    return True


def forget(index: Index, segments: Segments, damaged: dict[bytes, BlockLocation]) -> None:
    """Removes blocks that were found damaged at these places from the index, and segments whose files are gone."""
    gone = [(number,) for number in {place.segment for place in damaged.values()} if segments.open(number) is None]
    with index.changing() as db:
        _lose(db, damaged)
        db.executemany("DELETE FROM segments WHERE number = ? AND used = 0", gone)


def _lose(db: Connection, damaged: dict[bytes, BlockLocation]) -> None:
    query = f"{BLOCK_ID} AND segment = ?2 AND offset = ?3"
    lose(db, [row for digest, place in damaged.items() for row in db.execute(query, (digest, *place[:2]))])

"""Write batches: the blocks and index changes that have accumulated since the last commit.

A commit is crash-safe because of its order. The blocks are synced to disk first, and then one transaction enters them
into the index. A block that already exists is added to a tree without being written. The batch keeps that block's
segment open until the commit, so that the bytes can be copied if garbage collection removes the block in between.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import TYPE_CHECKING

import agentbus.content.store._tree_table as trees

from ...errors import ContentFailed
from ._index import BLOCK_ID, FIND, Index
from ._segments import BlockLocation, Descriptor, Segment, Segments

if TYPE_CHECKING:
    from sqlite3 import Connection

    from .._cid import Buffer, Cid

MEMBERS = 1 << 15
"""The number of blocks at which a batch is committed automatically, to limit its memory."""
OPEN = 64
"""Segments that a batch keeps open for reading at most."""
WRITTEN = 4
"""The maximum number of segments that a batch writes, because other processes cannot see their size yet."""


@dataclass(slots=True)
class WriteBatch:
    """The changes that one transaction enters into the index."""

    begun: dict[int, trees.Tree] = field(default_factory=dict[int, trees.Tree])
    members: list[tuple[int, bytes]] = field(default_factory=list[tuple[int, bytes]])
    """Pairs of a tree id and a block digest."""
    blocks: dict[bytes, BlockLocation] = field(default_factory=dict[bytes, BlockLocation])
    """The blocks that were written."""
    found: dict[bytes, BlockLocation] = field(default_factory=dict[bytes, BlockLocation])
    """The blocks that already existed, with their locations."""
    repaired: set[bytes] = field(default_factory=set[bytes])
    """The blocks that were written again because the stored bytes were damaged."""
    opened: dict[int, Descriptor] = field(default_factory=dict[int, Descriptor])
    segments: list[Segment] = field(default_factory=list[Segment])
    """The segments that were written. The last one is still being appended to."""
    finished: dict[int, tuple[Cid, int, bytes]] = field(default_factory=dict[int, tuple["Cid", int, bytes]])
    dropped: set[int] = field(default_factory=set[int])
    failed: set[int] = field(default_factory=set[int])
    """The trees that another process has removed, or that have lost blocks."""
    size: int = 0
    """Bytes written."""
    merged: bool = False
    """Whether trees were replaced, so that their remains must be swept."""
    done: bool = False
    error: ContentFailed | None = None
    """The error through which the blocks of the batch were lost."""

    @property
    def empty(self) -> bool:
        """Whether there is nothing to commit."""
        return not (self.begun or self.members or self.segments or self.finished)

    @property
    def full(self) -> bool:
        """Whether the batch should be committed now."""
        many = len(self.members) + len(self.begun) >= MEMBERS or len(self.opened) >= OPEN
        return many or len(self.segments) > WRITTEN

    @property
    def idle(self) -> bool:
        """Whether everything in the batch belongs to dropped trees."""
        trees = (self.begun, self.finished, (tree for tree, _ in self.members))
        return all(tree in self.dropped for some in trees for tree in some)

    def release(self) -> None:
        """Unlock and close the segments of the batch."""
        for segment in self.segments:
            segment.release()
        self.opened.clear()


def put(batch: WriteBatch, index: Index, segments: Segments, size: int, digest: bytes, data: Buffer) -> BlockLocation:
    """Writes a block into the batch's segment, or into the next when it has reached `size`. Raises `OSError`."""
    if not batch.segments or batch.segments[-1].end >= size:
        batch.segments.append(_next(batch, index, segments, size))
    return batch.segments[-1].append(digest, data)


def _next(batch: WriteBatch, index: Index, segments: Segments, size: int) -> Segment:
    taken = {segment.number for segment in batch.segments}
    with index.reading() as db:
        rows = db.execute("SELECT number FROM segments WHERE length < ?", (size,)).fetchall()
    for (number,) in rows:
        if number not in taken and (segment := segments.lock(number)):
            end = index.length(number)  # The lock keeps the length from changing.
            if end is not None and end < size and (segments.size(number) == end or is_garbage(index, segments, number)):
                segment.resume(end)
                return segment
            segment.release()
    return segments.create()


def is_garbage(index: Index, segments: Segments, number: int) -> bool:
    """Whether the bytes of an idle segment that the index does not know are certain to be uncommitted."""
    return segments.pending(number) == (index.length(number) or 0) and not index.is_stale()


def discard(batch: WriteBatch, index: Index, segments: Segments) -> None:
    """Removes what was written in a batch that is not committed."""
    for segment in batch.segments:
        segment.cut(segment.start)
        segment.committed()
        if index.length(segment.number) is None:
            segments.delete(segment.number)
    batch.done = True
    batch.release()


def record(batch: WriteBatch, index: Index, write: Callable[[bytes, bytes], BlockLocation], now_us: int) -> None:
    """Enter a batch whose segments are synced into the index. Removed and damaged trees end up in `batch.failed`.

    Args:
        write: Writes a block, given its digest and bytes, into the batch's segments.

    Raises:
        ContentFailed, OSError: The transaction failed, and nothing was changed.
    """
    with index.changing(counted=True) as db:
        for tree in batch.begun.values():
            if tree.id not in batch.dropped and tree.id not in batch.finished:
                trees.save(db, tree, now_us)
        touched = {tree for tree, _ in batch.members} | set(batch.finished)
        alive = {
            tree for tree in touched if tree not in batch.dropped and (tree in batch.begun or trees.lives(db, tree))
        }
        members = sorted((digest, tree) for tree, digest in batch.members if tree in alive)
        if lost := _restore(db, batch, {digest for digest, _ in members}, write):
            alive -= {tree for digest, tree in members if digest in lost}
            members = [member for member in members if member[1] in alive]
        _add(db, batch, members)
        db.executemany(
            "UPDATE trees SET used_us = ? WHERE id = ?", [(now_us, tree) for tree in alive - batch.begun.keys()]
        )
        for tree, (root, size, origin) in batch.finished.items():
            if tree in alive:
                known = batch.begun.get(tree) or trees.load(db, tree)
                batch.merged |= trees.complete(
                    db, replace(known, root=root, size=size, origin=origin or known.origin, complete=True), now_us
                )
        batch.failed = touched - alive - batch.dropped
    for segment in batch.segments:
        segment.committed()


def _restore(
    db: Connection, batch: WriteBatch, wanted: set[bytes], write: Callable[[bytes, bytes], BlockLocation]
) -> set[bytes]:
    """Write existing blocks again if they were collected in the meantime. Return the digests of damaged blocks."""
    lost: set[bytes] = set()
    restored = False
    for digest in sorted(wanted & batch.found.keys() - batch.blocks.keys()):
        if db.execute(FIND, (digest,)).fetchone():
            continue
        place = batch.found[digest]
        data = batch.opened[place.segment].read(place)
        if data is not None and sha256(data).digest() == digest:
            batch.blocks[digest] = write(digest, data)
            restored = True
        else:
            lost.add(digest)
    if restored:
        for segment in batch.segments:
            segment.sync()
    return lost


def _add(db: Connection, batch: WriteBatch, members: list[tuple[bytes, int]]) -> None:
    record_segments(db, batch.segments)
    new = sorted({digest for digest, _ in members} & batch.blocks.keys())
    enter(db, {digest: batch.blocks[digest] for digest in new}, members)
    db.executemany(
        f"UPDATE blocks SET segment = ?2, offset = ?3 WHERE id = ({BLOCK_ID})",
        [(digest, *batch.blocks[digest][:2]) for digest in batch.repaired],
    )


def enter(db: Connection, blocks: Mapping[bytes, BlockLocation], members: list[tuple[bytes, int]]) -> None:
    """Adds blocks that the index lacks, and adds blocks to trees, including the trees that had lost them."""
    db.executemany(
        f"INSERT INTO blocks(digest, segment, offset, length) SELECT ?1, ?2, ?3, ?4 WHERE NOT EXISTS ({BLOCK_ID})",
        ((digest, *place) for digest, place in blocks.items()),
    )
    db.executemany(
        "INSERT OR IGNORE INTO members SELECT ?2, id FROM blocks"
        " WHERE substr(digest, 1, 8) = substr(?1, 1, 8) AND digest = ?1",
        members + trees.regain(db, blocks),
    )


def record_segments(db: Connection, segments: Iterable[Segment]) -> None:
    """Enters what was appended to segments into their manifests, and their lengths into the index."""
    for segment in segments:
        segment.list_blocks()
        record_lengths(db, [(segment.number, segment.end)])


def record_lengths(db: Connection, lengths: list[tuple[int, int]]) -> None:
    """Sets the lengths of segments, given by their numbers."""
    db.executemany(
        "INSERT INTO segments(number, length) VALUES (?, ?) ON CONFLICT(number) DO UPDATE SET length = excluded.length",
        lengths,
    )

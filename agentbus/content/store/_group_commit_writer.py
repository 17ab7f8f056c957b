"""The write path of a store: all threads of a process fill a shared batch, and commit it as a group."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from threading import Lock

import agentbus.content.store._tree_table as trees

from ...errors import ContentFailed
from .._cid import Buffer, Cid
from ._garbage_collection import sweep
from ._index import Index
from ._process_leases import StoreLeases
from ._segments import BlockLocation, Descriptor, Segments, failure
from ._tree_table import Tree
from ._write_batch import WriteBatch, discard, put, record

IDS = 1 << 14
"""The number of tree ids that a process reserves at once. Each reservation is a transaction, which invalidates the
caches of SQLite's other connections.
"""
MARGIN = 32
"""A process measures the free space again after it has written one part in this many of the limit."""


@dataclass(frozen=True, slots=True)
class StoreParts:
    """The parts of an open store that its writer and its evictor share.

    Attributes:
        segment_size: The size of a segment in bytes.
        now_us: Returns the time in microseconds since 1970.
    """

    folder: Path
    index: Index
    segments: Segments
    leases: StoreLeases
    segment_size: int
    now_us: Callable[[], int]


class StoreWriter:
    """Implements the adding methods of `BlockStore`, which documents them.

    Args:
        limit: The maximum size of the store on disk, in bytes.
    """

    def __init__(self, parts: StoreParts, *, limit: int) -> None:
        self._parts = parts
        self._limit = limit
        self._committing = Lock()  # Always acquired before `_lock`.
        self._lock = Lock()  # Protects the attributes below.
        self._batches = [WriteBatch()]  # The last batch is being filled, and earlier ones are being committed.
        self._ids = range(0)
        self._failed: set[int] = set()
        self._room = self._unmeasured = 0
        self.measure()

    @property
    def room(self) -> int:
        """Bytes that may still be written, as far as this process knows."""
        return self._room

    def measure(self) -> None:
        """Update `room` with what other processes have written and removed."""
        with self._lock:
            self._measure()

    def _measure(self) -> None:
        self._room = self._limit - self._parts.index.occupied() - sum(batch.size for batch in self._batches)
        self._unmeasured = 0

    def begin(self, tree: Tree) -> int:
        """Start or resume a tree."""
        if tree.root is not None and (found := trees.begun(self._parts.index, tree)):
            self._failed.discard(found)
            self._parts.leases.write(found)
            return found
        now_us = self._parts.now_us()
        with self._lock:
            if not self._ids:
                first = self._parts.index.reserve(IDS)
                self._ids = range(first, first + IDS)
            number, self._ids = self._ids[0], self._ids[1:]
            batch = self._batches[-1]
            batch.begun[number] = replace(tree, id=number, added_us=tree.added_us or now_us, complete=False)
        if tree.root is not None:  # most additions end before a commit shows them, and need no lease
            self._parts.leases.write(number)
        if batch.full:
            self.commit()
        return number

    def add(self, tree: int, digest: bytes, data: Buffer | None) -> bool:
        """Add a block to a tree. Return False if it must be written, but there is no room or no data."""
        place = self._parts.index.find(digest)
        opened = (
            self._batches[-1].opened.get(place.segment) or self._parts.segments.open(place.segment) if place else None
        )
        damaged = place is not None and data is not None and not _has_bytes(opened, place, data)
        with self._lock:
            batch = self._batches[-1]
            if digest not in batch.blocks and (damaged or digest not in batch.found):
                for earlier in self._batches[:-1]:
                    if not damaged and (found := earlier.blocks.get(digest)):
                        place, opened = found, self._parts.segments.open(found.segment)
                if place is not None and opened is not None and not damaged:
                    batch.found[digest] = place
                    batch.opened.setdefault(place.segment, opened)
                elif data is None or not self._put(batch, digest, data):
                    return False
                elif damaged:
                    batch.repaired.add(digest)
            batch.members.append((tree, digest))
        if batch.full:
            self.commit()
        return True

    def _put(self, batch: WriteBatch, digest: bytes, data: Buffer) -> bool:
        length = memoryview(data).nbytes
        self._unmeasured += length
        if self._unmeasured > self._limit // MARGIN:
            self._measure()
        if length > self._room:
            return False
        try:
            batch.blocks[digest] = put(
                batch, self._parts.index, self._parts.segments, self._parts.segment_size, digest, data
            )
        except OSError as error:
            raise failure(self._parts.folder, error) from error
        self._room -= length
        batch.size += length
        return True

    def place(self, digest: bytes) -> BlockLocation | None:
        """Return the location of a block, committed or not."""
        for batch in tuple(self._batches):
            if place := batch.blocks.get(digest):
                return place
        return self._parts.index.find(digest)

    def sync(self) -> None:
        """Flush the blocks of the current batch to disk without entering them into the index."""
        with self._lock:
            segments = list(self._batches[-1].segments)
        for segment in segments:
            with suppress(OSError):  # the commit will raise it
                segment.sync()

    def commit(self) -> None:
        """Make all earlier writes durable.

        While one thread commits, other threads write into the next batch. The first of them to commit includes the
        writes of all.
        """
        with self._lock:
            mine = self._batches[-1]
        merged = False
        with self._committing:
            if not mine.done:
                with self._lock:
                    if not mine.empty:
                        self._batches.append(WriteBatch())
                    waiting = self._batches[:-1]
                for batch in waiting:
                    self._settle(batch)
                    merged |= batch.merged
        if merged:
            sweep(self._parts.index)
        if mine.error:
            raise mine.error

    def _settle(self, batch: WriteBatch) -> None:
        def write(digest: bytes, data: bytes) -> BlockLocation:
            return put(batch, self._parts.index, self._parts.segments, self._parts.segment_size, digest, data)

        for tree in batch.begun.values():
            if tree.root is None and tree.id not in batch.finished and tree.id not in batch.dropped:
                self._parts.leases.write(tree.id)
        try:
            for segment in batch.segments:
                segment.sync()
        except OSError as error:
            # The state after a failed sync is unknown, and a second sync would not report the error.
            batch.error = failure(self._parts.folder, error)
            batch.failed = {tree for tree, _ in batch.members} | batch.begun.keys() | batch.finished.keys()
        else:
            try:
                record(batch, self._parts.index, write, self._parts.now_us())
            except OSError as error:
                raise failure(self._parts.folder, error) from error
        with self._lock:
            self._batches.remove(batch)
            self._failed |= batch.failed
            batch.done = True
        batch.release()
        for number in batch.finished:
            self._parts.leases.end(number)
        self.measure()

    def finish(self, tree: int, root: Cid, size: int, origin: bytes, *, wait: bool) -> None:
        """Marks a tree as complete."""
        with self._lock:
            self._batches[-1].finished[tree] = (root, size, origin)
        if wait:
            self.commit()
            if tree in self._failed:
                self._failed.discard(tree)
                raise ContentFailed(f"{root} was removed from the store while it was being added. Add it again")

    def drop(self, tree: int) -> None:
        """Remove a tree. Uncommitted blocks that only this tree needs are freed at once, even on a full disk."""
        with self._lock:
            for batch in self._batches:
                batch.dropped.add(tree)
            last = self._batches[-1]
            if idle := last.idle:
                self._batches[-1] = WriteBatch()
        if idle:
            discard(last, self._parts.index, self._parts.segments)
        with self._committing:  # A commit that is running may still add the tree.
            self._failed.discard(tree)
            if not self._parts.index.value("SELECT 1 FROM trees WHERE id = ?", tree):
                self._parts.leases.end(tree)
                return
            with self._parts.index.changing() as db:
                db.execute("UPDATE trees SET state = ? WHERE id = ?", (trees.DROPPED, tree))
            self._parts.leases.end(tree)
        sweep(self._parts.index)
        self.measure()


def _has_bytes(segment: Descriptor | None, place: BlockLocation, data: Buffer) -> bool:
    """Whether a stored block is intact. Comparing is several times faster than hashing."""
    stored = None if segment is None else segment.read(place)
    return stored is not None and len(stored) == memoryview(data).nbytes and stored.startswith(data)

"""Take back data that the index does not know, after the index was lost or restored from a backup.

First the blocks are found and entered into the index, as members of one pinned staging tree. Then each block that no
other block links to becomes the root of a recovered tree. A repair that was interrupted continues from the staging
tree.

The files in ``manifests/`` record where each block starts and ends. Without them, a repair still recovers all folders
and all files above 1 MiB. Smaller files that were added one after another, and not in a folder, are then recovered
joined together, in pieces of up to 1 MiB.
"""

from __future__ import annotations

import mmap
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256

import agentbus.content.store._tree_table as trees

from ...errors import ContentInvalid
from .._cid import DAG_PB, RAW, Cid, cid_of
from .._dag_pb import DagLink, decode_node, links
from ._block_carving import CarvedBlock, Carver
from ._content_removal import REMOVED
from ._garbage_collection import sweep
from ._index import BLOCK_ID, STALE, Index
from ._segments import BlockLocation, Segments
from ._tree_table import COMPLETE, DROPPED, HOLDERS, PARTIAL, RECOVERED, Tree
from ._write_batch import enter, is_garbage, record_lengths

STAGING = f"SELECT id FROM trees WHERE root IS NULL AND realm = '{RECOVERED}' AND state = {COMPLETE}"
EMPTY = cid_of(RAW, b"")


def unknown_bytes(index: Index, segments: Segments) -> dict[int, int]:
    """For each segment with bytes that the index does not know, their number. Writes in progress do not count."""
    unknown: dict[int, int] = {}
    for number in segments.longer_than(index.lengths()):
        with segments.idle(number) as idle:
            length = index.length(number) or 0
            if idle and (size := segments.size(number)) > length and not is_garbage(index, segments, number):
                unknown[number] = size - length
    return unknown


def is_interrupted(index: Index) -> bool:
    """Whether a repair has to be completed."""
    return index.value(STAGING) is not None


class Recovery:
    """One repair. Only one may run in a store at a time. Methods raise `ContentFailed` and `OSError`."""

    def __init__(self, index: Index, segments: Segments, now_us: int) -> None:
        self._index = index
        self._segments = segments
        self._now_us = now_us

    def run(self) -> list[Tree]:
        """Returns the recovered trees."""
        unknown = list(unknown_bytes(self._index, self._segments))
        if not (unknown or self._index.is_stale() or is_interrupted(self._index)):
            return []
        staging = self._index.value(STAGING) or self._create(None)
        self._distrust(staging)
        carver = Carver()
        for number in unknown:
            with self._unknown(number) as (data, start):
                for begin, end in _gaps(list(self._listed(number, data, start)), start, len(data)):
                    carver.survey(data, begin, end)
        for number in unknown:
            self._enter(number, staging, carver)
        recovered = [self._adopt(root) for root in self._roots(staging)]
        with self._index.changing(counted=True) as db:
            db.execute(f"UPDATE trees SET state = {DROPPED} WHERE id = ? OR realm = ?", (staging, REMOVED))
            db.execute(  # copies that were collected after the backup; what is left of them was recovered
                f"UPDATE trees SET state = {DROPPED} WHERE pinned = 0 AND id IN (SELECT tree FROM lost)"
                " AND id < (SELECT value FROM meta WHERE name = ?)",
                (STALE,),
            )
            db.execute("DELETE FROM meta WHERE name = ?", (STALE,))
        sweep(self._index)
        return recovered

    def _create(self, root: Cid | None) -> int:
        number = self._index.reserve(1)
        tree = Tree(id=number, root=root, realm=RECOVERED, pinned=True, added_us=self._now_us, complete=True)
        with self._index.changing(counted=True) as db:
            trees.save(db, tree, self._now_us)
        return number

    def _distrust(self, staging: int) -> None:
        """Keep what a stale index calls unpinned or unfinished. It may have been pinned or finished since."""
        first = self._index.value("SELECT value FROM meta WHERE name = ?", STALE) or 0
        with self._index.changing(counted=True) as db:
            db.execute(
                "INSERT OR IGNORE INTO members SELECT ?, block FROM members WHERE tree IN (SELECT id FROM trees"
                " WHERE id < ? AND realm <> ? AND expires_us = 0"
                f" AND (state = {PARTIAL} OR state = {COMPLETE} AND pinned = 0))",
                (staging, first, REMOVED),
            )

    @contextmanager
    def _unknown(self, number: int) -> Generator[tuple[memoryview, int]]:
        """The bytes of a segment, and where the unknown ones start. No writer appends to such a segment."""
        descriptor = self._segments.open(number)
        data = b"" if descriptor is None else mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ)
        yield memoryview(data), self._index.length(number) or 0

    def _listed(self, number: int, data: memoryview, start: int) -> Iterator[CarvedBlock]:
        for digest, offset, length in self._segments.listed(number):
            if offset >= start and sha256(data[offset : offset + length]).digest() == digest:
                yield CarvedBlock(digest, offset, length)

    def _enter(self, number: int, staging: int, carver: Carver) -> None:
        with self._unknown(number) as (data, start):
            found = list(self._listed(number, data, start))
            for begin, end in _gaps(found, start, len(data)):
                found += carver.carve(data, begin, end)
            places = {digest: BlockLocation(number, offset, length) for digest, offset, length in found}
            with self._index.changing(counted=True) as db:
                record_lengths(db, [(number, len(data))])
                enter(db, places, [(digest, staging) for digest in places])

    def _roots(self, staging: int) -> list[Cid]:
        """The staged blocks that no staged block links to, and that no pinned content includes."""
        with self._index.reading() as db:
            query = "SELECT digest FROM members JOIN blocks ON blocks.id = block WHERE tree = ? ORDER BY block"
            digests: list[bytes] = [digest for (digest,) in db.execute(query, (staging,))]
        nodes: set[bytes] = set()
        linked: set[bytes] = set()
        for digest in digests:
            if (below := self._links(digest)) is not None:
                nodes.add(digest)
                linked.update(link.cid.digest for link in below)
        pinned = (
            f"SELECT 1 FROM trees WHERE id IN ({HOLDERS}) AND +pinned = 1 AND +state = {COMPLETE} AND +root NOT NULL"
        )
        return [
            Cid(DAG_PB if digest in nodes else RAW, digest)
            for digest in digests
            if digest not in linked and self._index.value(pinned, digest) is None
        ]

    def _read(self, digest: bytes, most: int | None = None) -> bytes | None:
        place = self._index.find(digest)
        if place is None or (descriptor := self._segments.open(place.segment)) is None:
            return None
        return descriptor.read(place._replace(length=min(place.length, most or place.length)))

    def _links(self, digest: bytes) -> tuple[DagLink, ...] | None:
        """The links of a block; None if the block is not a node."""
        if self._read(digest, 1) in (b"\x0a", b"\x12"):
            with suppress(ContentInvalid):
                return decode_node(self._read(digest) or b"").links
        return None

    def _adopt(self, root: Cid) -> Tree:
        """Make a recovered tree of all blocks below a root. It counts as damaged if some are missing."""
        seen, left, size = {root}, [root], 0
        missing: list[bytes] = []
        while left:
            cid = left.pop()
            if (place := self._index.find(cid.digest)) is None:
                missing.append(cid.digest)
                continue
            size += place.length
            with suppress(ContentInvalid):
                below = links(cid, b"" if cid.codec == RAW else self._read(cid.digest) or b"")
                left += (new := {link.cid for link in below} - seen)
                seen |= new
        number = self._index.reserve(1)
        tree = Tree(id=number, root=root, realm=RECOVERED, pinned=True, size=size, added_us=self._now_us, complete=True)
        with self._index.changing(counted=True) as db:
            trees.save(db, tree, self._now_us)
            if EMPTY.digest in missing:  # carving cannot find a block without bytes
                missing.remove(EMPTY.digest)
                (segment,) = db.execute(
                    f"SELECT segment FROM blocks WHERE id = ({BLOCK_ID})", (root.digest,)
                ).fetchone()
                enter(db, {EMPTY.digest: BlockLocation(segment, 0, 0)}, [])
            enter(db, {}, [(cid.digest, number) for cid in seen])
            trees.note_lost(db, [(number, digest) for digest in missing])
        return tree


def _gaps(found: list[CarvedBlock], start: int, end: int) -> list[tuple[int, int]]:
    """The stretches between `start` and `end` that no block covers."""
    gaps: list[tuple[int, int]] = []
    for offset, length in (*sorted((each.offset, each.length) for each in found), (end, 0)):
        if offset > start:
            gaps.append((start, offset))
        start = max(start, offset + length)
    return gaps

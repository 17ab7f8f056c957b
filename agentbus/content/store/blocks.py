"""The face of the store."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from ...errors import ContentFailed, ContentStoreFull
from ..cid import Buffer, Cid
from . import collecting, trees
from ._removal import Removal, withdraw, withdrawn
from .index import Index
from .reads import Reads
from .reserve import Reserve
from .segments import Descriptor, Place, Segments, failure
from .trees import Tree
from .writing import Writer

SMALLEST, LARGEST = 1 << 20, 256 << 20
"""Bytes of a segment, which otherwise has a sixteenth of the limit."""
ATTEMPTS = 8
"""How often a block is looked for again that a collection moves."""
MARGIN = 32
"""A full store makes room for at least this part of its limit, so that not every block has to remove something."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Bytes: the limit, what is on the disk, and how much of that is pinned."""

    limit: int
    used: int
    pinned: int


class BlockStore:
    """A store in a folder, which is made if it is missing. Any number of threads and processes may use it at once. All
    methods block: call them in a thread.

    Args:
        folder: nothing else may be in it.
        limit: the most bytes it may have on the disk. Processes that write at the same time may exceed it by what each
            has not committed.
        clock: seconds since 1970.

    Attributes:
        id: of the store, the same for all who open it.

    Raises:
        ContentFailed: it has the format of another version, or can't be used. ContentStoreFull: no room on the disk.
    """

    def __init__(self, folder: Path, *, limit: int, clock: Callable[[], float] = time.time) -> None:
        self.folder = folder
        self.limit = limit
        self._clock = clock
        try:
            (folder / "segments").mkdir(mode=0o700, parents=True, exist_ok=True)
            self._index = Index(folder / "index.db")
        except OSError as error:
            raise failure(folder, error) from error
        self.id = self._index.store_id
        self._segments = Segments(folder / "segments")
        self._segment_size = min(max(limit // 16, SMALLEST), LARGEST)
        self._writer = Writer(
            folder, self._index, self._segments, size=self._segment_size, limit=limit, now_us=self._now_us
        )
        self._reserve = Reserve(folder / "reserve")
        self._reads = Reads(self._index, self._now_us)
        collecting.tidy(self._index, self._segments)

    def _now_us(self) -> int:
        return int(self._clock() * 1_000_000)

    def close(self) -> None:
        """Commits, and closes all files. Spans that are still referred to can be read on."""
        try:
            self.commit()
            self._reads.tell()
        finally:
            self._index.close()

    # -- adding ----------------------------------------------------------------------------------------------------

    def begin(self, tree: Tree) -> int:
        """Begins a tree, and returns its id. If there is an unfinished one of the same root, realm and terms, that is
        taken up again with the blocks it has."""
        return self._writer.begin(tree)

    def write(self, tree: int, cid: Cid, data: Buffer) -> None:
        """Adds a block to a tree; it is on the disk after `commit`. A block that is there is not written again. The
        caller has checked that `data` matches `cid`.

        Raises:
            ContentStoreFull: there is no room, even without everything that is not pinned; or the disk is full.
        """
        while not self._writer.add(tree, cid.digest, data):
            self._make_room(memoryview(data).nbytes)

    def keep(self, tree: int, cids: Sequence[Cid]) -> list[bool]:
        """Adds to a tree those blocks that the store has already. Returns for each whether it has it."""
        return [self._writer.add(tree, cid.digest, None) for cid in cids]

    def sync(self) -> None:
        """Puts what was written so far on the disk, so that the next `commit` takes less time."""
        self._writer.sync()

    def commit(self) -> None:
        """Returns when everything that was written before, by any thread, is on the disk and seen by other processes.
        Those who wait at the same time share one sync.

        Raises:
            ContentStoreFull: no room on the disk. All is kept, and the next call tries again.
            ContentFailed: the disk failed. The trees that were written have to be begun anew.
        """
        self._writer.commit()

    def finish(self, tree: int, root: Cid, size: int, *, origin: bytes = b"", wait: bool = True) -> None:
        """Marks a tree as complete, and commits; with `wait=False` the next commit does both. It replaces another one
        of the same root, realm and terms, and is pinned if that was. `origin`: see `Tree`.

        Raises:
            ContentFailed: it was dropped meanwhile, or blocks of it were lost: begin it anew. And see `commit`.
        """
        self._writer.finish(tree, root, size, origin, wait=wait)

    def drop(self, tree: int) -> None:
        """Removes a tree, and the blocks that no other one holds."""
        self._reserve.lend(lambda: self._writer.drop(tree))

    def remove(self, root: Cid) -> Removal:
        """End all access to some content at once, in every realm. Blocks that other content needs stay.

        Raises:
            ContentNotFound: the store does not have the content, or has it only as a part of other content.
        """
        self.commit()
        removal = self._reserve.lend(lambda: withdraw(self._index, root))
        self.collect(room=0)
        return removal

    def withdrawn(self) -> Iterator[Tree]:
        """The root, readers and group of replicated content that was removed. No replicas of it are accepted."""
        return withdrawn(self._index)

    # -- reading ---------------------------------------------------------------------------------------------------

    def get(self, cid: Cid) -> bytes | None:
        """A block, or None. One that was damaged on the disk is forgotten, so that it can be added again."""
        for _ in range(ATTEMPTS):
            if (found := self._open(cid)) is None:
                return None
            descriptor, place = found
            if (data := descriptor.read(place)) is None:
                return None
            if sha256(data).digest() == cid.digest:
                return data
            if self._index.find(cid.digest) == place:
                with suppress(ContentFailed):
                    collecting.forget(self._index, cid.digest, place)
                return None
        return None

    def span(self, cid: Cid) -> tuple[Descriptor, int, int] | None:
        """Where a block is: a file descriptor, the offset and the length, for `os.sendfile` and the like. The
        descriptor is an `int` that stays open as long as you refer to this object. The bytes are not verified."""
        found = self._open(cid)
        return (found[0], found[1].offset, found[1].length) if found else None

    def _open(self, cid: Cid) -> tuple[Descriptor, Place] | None:
        for _ in range(ATTEMPTS):
            if (place := self._writer.place(cid.digest)) is None:
                return None
            if descriptor := self._segments.open(place.segment):
                self._reads.note(cid)
                return descriptor, place
        return None

    def has(self, cids: Sequence[Cid]) -> list[bool]:
        """For each block, whether it is there."""
        known = set(self._index.known({cid.digest for cid in cids}))
        return [cid.digest in known or self._writer.place(cid.digest) is not None for cid in cids]

    # -- trees -----------------------------------------------------------------------------------------------------

    def trees(self, *, root: Cid | None = None, realm: str | None = None) -> Iterator[Tree]:
        """The trees that were committed, complete or not; of a root, of a realm, or all."""
        return trees.listed(self._index, root, realm)

    def holds(self, cid: Cid, realm: str) -> list[Tree]:
        """The trees of a realm that have a block. Of those with equal readers, group and `public` there is one."""
        return trees.holding(self._index, cid.digest, realm)

    def is_damaged(self, tree: Tree) -> bool:
        """Whether blocks of a tree were found damaged, and forgotten, since it was complete."""
        return trees.is_damaged(self._index, tree.id)

    def is_all_for(self, tree: Tree) -> bool:
        """Whether whoever may read a tree may read all that is here."""
        return trees.have_terms_of(self._index, tree)

    def restrict(self, tree: int, readers: tuple[str, ...]) -> None:
        """Sets who may read a tree."""
        self.commit()
        trees.restrict(self._index, tree, readers)

    def pin(self, root: Cid, realm: str) -> bool:
        """Keeps the complete trees of a root until they are unpinned. Returns whether there are any."""
        return trees.pin(self._index, root, realm, pinned=True)

    def unpin(self, root: Cid, realm: str) -> bool:
        """Lets collections remove the trees of a root. Returns whether there are any."""
        return trees.pin(self._index, root, realm, pinned=False)

    # -- room ------------------------------------------------------------------------------------------------------

    def usage(self) -> Usage:
        """How full the store is."""
        used = self._index.occupied()
        pinned = self._index.value(f"SELECT total(size) FROM trees WHERE state = {trees.COMPLETE} AND pinned = 1")
        return Usage(limit=self.limit, used=used, pinned=min(int(pinned), used))

    def collect(self, *, room: int | None = None, progress: Callable[[int], None] | None = None) -> int:
        """Removes content that is not pinned: what expired, what was begun and left for a day, then complete trees, the
        least recently used first, and downloads that were left for ten minutes, until `room` bytes are free. With None,
        all complete trees that do not expire. Returns by how many bytes the store is smaller. `progress` is told how
        many blocks were looked at."""
        return self._reserve.lend(lambda: self._collect(room, progress))

    def _collect(self, room: int | None, progress: Callable[[int], None] | None) -> int:
        self.commit()
        self._reads.tell()
        before = self._index.occupied()
        try:
            collecting.collect(
                self._index,
                self._segments,
                size=self._segment_size,
                most=None if room is None else self.limit - room,
                now_us=self._now_us(),
                progress=progress,
            )
        except OSError as error:
            raise failure(self.folder, error) from error
        self._writer.measure()
        return before - self._index.occupied()

    def _make_room(self, needed: int) -> None:
        self.commit()
        if self._writer.room < needed:
            self.collect(room=max(needed, self.limit // MARGIN))
        if self._writer.room < needed:
            pinned = self.usage().pinned
            unpin = "run `agentbus content unpin` for what you no longer need, or " if pinned else ""
            raise ContentStoreFull(
                f"the content store {self.folder} has no room for {needed:,} more bytes: {pinned:,} of its"
                f" {self.limit:,} are pinned: {unpin}raise AGENTBUS_CONTENT_LIMIT"
            )

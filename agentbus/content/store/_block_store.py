"""`BlockStore`, the interface to the segments, the index, the leases and the garbage collector of a store."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from pathlib import Path

import agentbus.content.store._tree_table as trees

from ..._concurrency._platform import require_unix
from ...errors import Closed, ContentFailed, ContentStoreFull
from .._cid import Buffer, Cid
from . import _disk_space, _machine_info, _provenance_table
from . import _garbage_collection as collecting
from ._content_removal import Removal, withdraw, withdrawn
from ._disk_space import DiskReserve
from ._eviction import AccessTimes, Evictor
from ._group_commit_writer import StoreParts, StoreWriter
from ._index import Index
from ._integrity_check import Verification, state_warnings, verify
from ._process_leases import StoreLeases
from ._segments import BlockLocation, Descriptor, Segments, failing
from ._sqlite_connections import INHERITED
from ._tree_table import RECOVERED, Tree

SMALLEST, LARGEST = 1 << 20, 256 << 20
"""The bounds of a segment's size in bytes. Between them, a segment has a sixteenth of the store's limit."""
ATTEMPTS = 8
"""How often to look up a block again while garbage collection moves it."""
MARGIN = 32
"""A full store frees at least one part in this many of its limit, so that not every write needs an eviction."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """The limit of a store, its size on disk, and the pinned part of that size, all in bytes."""

    limit: int
    used: int
    pinned: int


class BlockStore:
    """A content-addressed block store in a folder, which is created if it is missing.

    Any number of threads and processes may use a store concurrently. All methods block, so call them in a thread. A
    forked process must open the store again, because an inherited object raises `Closed`.

    Args:
        folder: A folder that is used for nothing else.
        limit: The maximum size on disk in bytes. Concurrent processes may exceed it by their uncommitted writes.
        clock: Returns the seconds since 1970.

    Attributes:
        id: The id of the store, which is the same in all processes. A copy of the folder has another id.
        read_only: Whether the store is on a read-only mount, or this user may only read it. Changes then raise
            `ContentFailed`.

    Raises:
        ContentFailed: The store has the format of another version, is open on another machine, or is unusable.
        ContentStoreFull: The disk is full.
    """

    def __init__(self, folder: Path, *, limit: int, clock: Callable[[], float] = time.time) -> None:
        require_unix("the content store", error=ContentFailed)
        self.folder = folder
        self.limit = limit
        self._clock = clock
        self._segments = Segments(folder / "segments")
        self._segment_size = min(max(limit // 16, SMALLEST), LARGEST)
        with failing(self.folder), ExitStack() as opened:
            self._why_read_only = _machine_info.why_read_only(folder)
            self.read_only = bool(self._why_read_only)
            if self.read_only:
                next((folder / "segments").iterdir(), None)  # a user without access is refused here
            else:
                folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                (folder / "segments").mkdir(mode=0o700, exist_ok=True)
            self._network = _machine_info.network_file_system(folder)
            self._leases = StoreLeases(folder, network=bool(self._network), read_only=self.read_only)
            opened.callback(self._leases.close)
            index = partial(Index, folder / "index.db", read_only=self.read_only, shared=self._leases.is_shared())
            # SQLite needs room even to open the index. No reserve is made before the format has been checked.
            self._index = index() if self.read_only else DiskReserve(folder / "reserve", read_only=True).lend(index)
            opened.callback(self._index.close)
            parts = StoreParts(folder, self._index, self._segments, self._leases, self._segment_size, self._now_us)
            self._writer = StoreWriter(parts, limit=limit)
            self._reads = AccessTimes(self._index, self._now_us)
            self._reserve = DiskReserve(folder / "reserve", read_only=self.read_only)
            if not self.read_only:
                _machine_info.protect_index(folder)
                collecting.tidy(self._index, self._segments)
                self._leases.prune(lambda: trees.unfinished(self._index))
            opened.pop_all()
        self.id = self._index.store_id
        self._evictor = Evictor(parts, self._writer, self._reads, self._reserve)

    def _check_writable(self) -> None:
        if self._index.inherited:
            raise Closed(INHERITED)
        if self.read_only:
            raise ContentFailed(
                f"the content store {self.folder} can only be read, because {self._why_read_only}. To add or fetch"
                " content, set AGENTBUS_CONTENT to another folder"
            )

    def _now_us(self) -> int:
        return int(self._clock() * 1_000_000)

    def close(self) -> None:
        """Commit, and close all files. Spans that are still referenced stay readable."""
        if self._index.inherited:  # what is uncommitted belongs to the parent
            return
        try:
            self.commit()
            self._reads.tell()
        finally:
            self._index.close()
            self._leases.close()

    def warnings(self) -> list[str]:
        """Return warnings for the user about the state of this store."""
        with failing(self.folder):
            return state_warnings(self.folder, self._index, self._segments, self._network)

    # -- adding ----------------------------------------------------------------------------------------------------

    def begin(self, tree: Tree) -> int:
        """Start a tree, and return its id. An unfinished tree with the same root, realm and terms is resumed."""
        self._check_writable()
        return self._writer.begin(tree)

    def abandon(self, tree: int) -> None:
        """Commit, and stop writing an unfinished tree. `begin` can resume it until it is garbage collected."""
        try:
            self.commit()
        finally:
            self._leases.abandon(tree)

    def write(self, tree: int, cid: Cid, data: Buffer) -> None:
        """Add a block to a tree. The block is durable after `commit`.

        An existing block is written again only if it is damaged. The caller must have verified `data` against `cid`.

        Raises:
            ContentStoreFull: The block does not fit even after evicting all unpinned content, or the disk is full.
        """
        self._check_writable()
        size = memoryview(data).nbytes
        self._evictor.before_write(size)
        while True:
            try:
                if self._writer.add(tree, cid.digest, data):
                    return
            except ContentStoreFull as error:
                if not self._evictor.after_failed_write(error):
                    raise
            else:
                self._make_room(size)

    def write_if_room(self, tree: int, cid: Cid, data: Buffer) -> bool:
        """Like `write`, but evicts nothing. Returns whether the block was added."""
        try:
            return self._writer.add(tree, cid.digest, data)
        except ContentStoreFull:
            return False

    def keep(self, tree: int, cids: Sequence[Cid]) -> list[bool]:
        """Add blocks that are already in the store to a tree. Return for each block whether it was present."""
        return [self._writer.add(tree, cid.digest, None) for cid in cids]

    def sync(self) -> None:
        """Puts what was written so far on the disk, so that the next `commit` takes less time."""
        if not self._index.inherited:
            self._writer.sync()

    def commit(self) -> None:
        """Wait until all earlier writes of all threads are durable and visible to other processes.

        Concurrent callers share one sync.

        Raises:
            ContentStoreFull: The disk is full. Nothing is lost, and the next call tries again.
            ContentFailed: The disk failed. The trees that were being written must be started again.
        """
        if not self.read_only:
            self._check_writable()
            self._writer.commit()

    def finish(self, tree: int, root: Cid, size: int, *, origin: bytes = b"", wait: bool = True) -> None:
        """Mark a tree as complete, and commit. With ``wait=False``, the next commit does both.

        The tree replaces any tree with the same root, realm and terms, and inherits its pin. For `origin`, see `Tree`.

        Raises:
            ContentFailed: The tree was dropped or has lost blocks, and must be started again. See also `commit`.
        """
        self._check_writable()
        self._writer.finish(tree, root, size, origin, wait=wait)

    def drop(self, tree: int) -> None:
        """Remove a tree, and the blocks that no other tree contains."""
        self._check_writable()
        self._reserve.lend(lambda: self._writer.drop(tree))

    def remove(self, root: Cid) -> Removal:
        """End all access to some content at once, in every realm. Blocks that other content needs stay.

        Raises:
            ContentNotFound: the store does not have the content, or has it only as a part of other content.
        """
        self._check_writable()
        removal = self._reserve.lend(lambda: self._withdraw(root))
        self._evictor.release_space()
        return removal

    def _withdraw(self, root: Cid) -> Removal:
        self.commit()
        return withdraw(self._index, root, self._leases.current().abandoned)

    def withdrawn(self) -> Iterator[Tree]:
        """The root, readers and group of replicated content that was removed. No replicas of it are accepted."""
        return withdrawn(self._index)

    # -- reading ---------------------------------------------------------------------------------------------------

    def lease(self, root: Cid) -> Callable[[], None]:
        """Protects content, and what contains it, from collections in all processes. Returns a function that ends the
        protection, which is quick enough for an event loop. Call it once."""
        return self._leases.read(root)

    @contextmanager
    def reading(self, root: Cid) -> Generator[None]:
        """Holds a `lease` for a ``with`` block."""
        release = self.lease(root)
        try:
            yield
        finally:
            release()

    def get(self, cid: Cid) -> bytes | None:
        """Return a verified block, or None. A damaged block is removed from the index, so that it can be
        added again.
        """
        for _ in range(ATTEMPTS):
            if (found := self._open(cid)) is None:
                return None
            descriptor, place = found
            if (data := descriptor.read(place)) is None:
                return None
            if sha256(data).digest() == cid.digest:
                return data
            if self._index.find(cid.digest) == place:
                self._forget(cid, place)
                return None
        return None

    def _forget(self, cid: Cid, place: BlockLocation) -> None:
        if not self.read_only:
            with suppress(ContentFailed):
                collecting.forget(self._index, self._segments, {cid.digest: place})

    def span(self, cid: Cid) -> tuple[Descriptor, int, int] | None:
        """Return the file descriptor, offset and length of a block, for calls such as `os.sendfile`.

        The descriptor is an `int` that stays open as long as it is referenced. The bytes are not verified.
        """
        found = self._open(cid)
        return (found[0], found[1].offset, found[1].length) if found else None

    def _open(self, cid: Cid) -> tuple[Descriptor, BlockLocation] | None:
        for _ in range(ATTEMPTS):
            if (place := self._writer.place(cid.digest)) is None:
                return None
            if descriptor := self._segments.open(place.segment):
                if not self.read_only:
                    self._reads.note(cid)
                return descriptor, place
        return None

    def has(self, cids: Sequence[Cid]) -> list[bool]:
        """Return for each block whether the store has it."""
        known = set(self._index.known({cid.digest for cid in cids}))
        return [cid.digest in known or self._writer.place(cid.digest) is not None for cid in cids]

    # -- trees -----------------------------------------------------------------------------------------------------

    def trees(self, *, root: Cid | None = None, realm: str | None = None) -> Iterator[Tree]:
        """Yield the committed trees, complete or not, optionally filtered by root and realm."""
        return trees.listed(self._index, root, realm)

    def holds(self, cid: Cid, realm: str) -> list[Tree]:
        """Return the trees of a realm that contain a block. Trees with equal permissions are represented by one."""
        return trees.holding(self._index, cid.digest, realm)

    def readable(self, cid: Cid, realm: str) -> list[Tree]:
        """The trees through which a block may be read on this store: those of `holds`, and recovered ones."""
        return self.holds(cid, realm) + self.holds(cid, RECOVERED)

    def statements(self, *, root: Cid | None = None, realm: str | None = None) -> Iterator[tuple[Cid, bytes]]:
        """The provenance statements about one root or about all, oldest first, each with its root."""
        return _provenance_table.listed(self._index, root, realm)

    def add_statements(self, root: Cid, realm: str, envelopes: Sequence[bytes]) -> None:
        """Stores further statements that came with a fetched copy."""
        self._check_writable()
        _provenance_table.add(self._index, root, realm, envelopes)

    def is_damaged(self, tree: Tree) -> bool:
        """Whether blocks of a tree were found damaged, and forgotten, since it was complete."""
        return trees.is_damaged(self._index, tree.id)

    def is_all_for(self, tree: Tree) -> bool:
        """Return whether the readers of a tree may read everything in the store."""
        return trees.have_terms_of(self._index, tree)

    def restrict(self, tree: int, readers: tuple[str, ...]) -> None:
        """Sets who may read a tree."""
        self.commit()
        trees.restrict(self._index, tree, readers)

    def pin(self, root: Cid, realm: str) -> bool:
        """Keeps the complete trees of a root until they are unpinned. Returns whether there are any."""
        if self.read_only and any(tree.pinned and tree.complete for tree in self.trees(root=root, realm=realm)):
            return True
        self._check_writable()
        return trees.pin(self._index, root, realm, pinned=True)

    def unpin(self, root: Cid, realm: str) -> bool:
        """Lets collections remove the trees of a root. Returns whether there are any."""
        self._check_writable()
        return self._reserve.lend(lambda: trees.pin(self._index, root, realm, pinned=False))

    # -- repair ----------------------------------------------------------------------------------------------------

    def verify(self, *, repair: bool = False, progress: Callable[[int, int], None] | None = None) -> Verification:
        """Checks all blocks.

        Args:
            repair: forget damaged blocks so that they can be fetched again, and take back data that the index does not
                know. Without it, nothing is changed.
            progress: called with the bytes that were checked, and with all bytes.
        """
        if repair:
            self._check_writable()
        self.commit()
        with failing(self.folder):
            found = verify(self.folder, self._index, self._segments, self._now_us(), repair=repair, progress=progress)
        self._writer.measure()
        return found

    def damaged(self) -> tuple[Tree, ...]:
        """The complete trees that are known to have lost blocks."""
        return trees.damaged(self._index, ())

    # -- space -----------------------------------------------------------------------------------------------------

    def usage(self) -> Usage:
        """How full the store is."""
        used = self._index.occupied()
        pinned = self._index.value(f"SELECT total(size) FROM trees WHERE state = {trees.COMPLETE} AND pinned = 1")
        return Usage(limit=self.limit, used=used, pinned=min(int(pinned), used))

    def can_take(self, size: int) -> bool:
        """Whether `size` more bytes fit, if need be after evicting all that may be evicted. Evicts nothing."""
        return self._evictor.can_take(size)

    def are_kept(self, cids: Sequence[Cid]) -> list[bool]:
        """For each block, whether the store has it and would not evict it."""
        return _disk_space.are_kept(self._index, self._leases.current(), self._now_us(), cids)

    def make_room_for(self, path: Path, size: int) -> None:
        """Evicts copies if `size` bytes at a path outside the store would leave the store's disk low on space."""
        with suppress(OSError):
            existing = next(each for each in (path, *path.absolute().parents) if each.exists())
            if not self.read_only and existing.stat().st_dev == self.folder.stat().st_dev:
                self._evictor.relieve_disk(size)

    def collect(self, *, room: int | None = None, progress: Callable[[int], None] | None = None) -> int:
        """Remove content that is neither pinned nor being read, and return the number of bytes freed.

        Args:
            room: Stop when this many bytes are free. Expired content and the remains of killed additions go first, then
                complete trees in least recently used order, and then abandoned downloads. With None, remove everything
                except trees that have yet to expire.
            progress: Called with the number of blocks that were checked.
        """
        self._check_writable()
        return self._evictor.collect(None if room is None else self.limit - room, progress)

    def _make_room(self, needed: int) -> None:
        self.commit()
        if self._writer.room < needed:
            self.collect(room=max(needed, self.limit // MARGIN))
        if self._writer.room < needed:
            pinned = self.usage().pinned
            unpin = "run `agentbus content unpin` for what you no longer need, or " if pinned else ""
            raise ContentStoreFull(
                f"the content store {self.folder} has no room for {needed:,} more bytes: {pinned:,} of its"
                f" {self.limit:,} bytes are pinned. To make room, {unpin}raise AGENTBUS_CONTENT_LIMIT"
            )

"""Segments: the append-only files that hold the bytes of blocks, and their manifests.

A segment contains blocks without any framing, and the index records where each block is. Only the holder of a segment's
lock appends to it, and a segment is deleted only as a whole. A reader with an open segment is therefore not affected by
garbage collection. Bytes beyond the indexed length are cut off only if the segment's manifest shows that they were
never committed.
"""

from __future__ import annotations

import errno
import os
import secrets
import struct
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock
from typing import NamedTuple

from ..._support._file_operations import is_file_at, lock, sync_file, unlock
from ...errors import ContentFailed, ContentStoreFull
from .._cid import Buffer
from ._machine_info import free_space, give_to_owner

HEADER = struct.Struct(">Q")
"""The header of a manifest: the offset of the uncommitted bytes plus one, or 0 if there are none."""
ENTRY = struct.Struct(">32sQI")
"""An entry of a manifest: the digest, offset and length of a block."""
FULL = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""The error numbers for a full disk, an exhausted quota and a file that is too large."""


class Manifest:
    """Writes the manifest of a locked segment, which describes the segment without the index.

    Bytes that the index does not know have two possible causes. Either a writer was killed before its commit, and the
    bytes are garbage. Or the index was lost or restored from a backup, and the bytes may be the only copy of something.
    A writer therefore notes in the manifest's header where its uncommitted bytes start, and clears the note after the
    commit. Only bytes with such a note are ever cut off.

    After the header, the manifest lists each block's digest and location, so that a repair can find the blocks again.
    Manifests are not synced. A lost note leaves garbage until the next repair, and a repair checks every entry.

    Methods raise `OSError`.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._entries: list[bytes] = []

    def set_pending(self, offset: int | None) -> None:
        """Note where the uncommitted bytes start."""
        os.pwrite(self._descriptor, HEADER.pack(0 if offset is None else offset + 1), 0)

    def add(self, digest: bytes, offset: int, length: int) -> None:
        """List a block at the next `flush`."""
        self._entries.append(ENTRY.pack(digest, offset, length))

    def flush(self) -> None:
        """Write the new entries, over an entry that was torn."""
        count = max(os.fstat(self._descriptor).st_size - HEADER.size, 0) // ENTRY.size
        os.pwrite(self._descriptor, b"".join(self._entries), HEADER.size + count * ENTRY.size)
        self._entries.clear()


def read_pending(path: Path) -> int | None:
    """Where the uncommitted bytes of a segment start, according to its manifest."""
    with suppress(OSError, struct.error), path.open("rb") as file:
        (value,) = HEADER.unpack(file.read(HEADER.size))
        return value - 1 if value else None
    return None


def read_entries(path: Path) -> Iterator[tuple[bytes, int, int]]:
    """The digest, offset and length of the blocks that a manifest lists. Entries may be outdated."""
    with suppress(FileNotFoundError):
        data = path.read_bytes()[HEADER.size :]
        yield from ENTRY.iter_unpack(data[: len(data) - len(data) % ENTRY.size])


class BlockLocation(NamedTuple):
    """The position of a block in a segment."""

    segment: int
    offset: int
    length: int


class Descriptor(int):
    """A file descriptor that is closed when its last reference is dropped."""

    def __del__(self) -> None:
        with suppress(OSError):
            os.close(self)

    def read(self, place: BlockLocation) -> bytes | None:
        """Read a block. The result is shorter if the file is truncated, and None after a read error."""
        try:
            return os.pread(self, place.length, place.offset)
        except OSError:
            return None


class Segment:
    """A segment that this process may write, until `release`."""

    def __init__(self, number: int, descriptor: Descriptor, manifest: Descriptor) -> None:
        self.number = number
        self.start = self.end = 0  # `start`: where the uncommitted bytes start
        self._manifest = Manifest(manifest)
        self._descriptor = descriptor
        self._syncing = Lock()
        self._lost: OSError | None = None

    def append(self, digest: bytes, data: Buffer) -> BlockLocation:
        """Adds a block, whole or not at all. Raises `OSError`."""
        view = memoryview(data).cast("B")
        place = BlockLocation(self.number, self.end, len(view))
        at = self.end
        if at == self.start:
            self._manifest.set_pending(at)
        try:
            while view:
                written = os.pwrite(self._descriptor, view, at)
                view, at = view[written:], at + written
        except OSError:
            self.cut(self.end)
            raise
        self.end = at
        self._manifest.add(digest, place.offset, place.length)
        return place

    def list_blocks(self) -> None:
        """Enters the new blocks into the manifest, before the index learns of them. Raises `OSError`."""
        self._manifest.flush()

    def committed(self) -> None:
        """Record that the index now covers the whole segment."""
        self.start = self.end
        with suppress(OSError):  # the note no longer matches the index, so it has no effect
            self._manifest.set_pending(None)

    def condemn(self) -> None:
        """Mark the whole segment as garbage from the moment that the index forgets it."""
        with suppress(OSError):
            self._manifest.set_pending(0)

    def cut(self, end: int) -> None:
        """Gives back the disk space beyond `end`."""
        with suppress(OSError):
            os.ftruncate(self._descriptor, end)
        self.end = end

    def resume(self, end: int) -> None:
        """Continues after what was committed, and removes the rest."""
        self.cut(end)
        self.start = end

    def sync(self) -> None:
        """Flush the segment to disk. After one `OSError` all later calls fail, as the state on disk is unknown."""
        with self._syncing:
            if self._lost is None:
                try:
                    sync(self._descriptor)
                except OSError as error:  # The kernel reports this error only once.
                    self._lost = error
            if self._lost is not None:
                raise self._lost

    def release(self) -> None:
        """Unlock the segment, even if a forked child still has it open."""
        with suppress(OSError):
            unlock(self._descriptor)


class Segments:
    """The folder of segments. Their numbers are random and never used again."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._manifests = folder.with_name("manifests")
        self._name = f"{folder}{os.sep}%012x"

    def _path(self, number: int) -> Path:
        return Path(self._name % number)

    def _manifest(self, number: int) -> Path:
        return self._manifests / f"{number:012x}"

    def open(self, number: int) -> Descriptor | None:
        """Open a segment for reading, or return None if it was deleted."""
        try:
            return Descriptor(os.open(self._name % number, os.O_RDONLY | os.O_CLOEXEC))
        except FileNotFoundError:
            return None

    def create(self) -> Segment:
        """Create and lock a segment, and sync its name to disk. Raises `OSError`."""
        while True:
            number = secrets.randbits(48)
            self._path(number).touch(mode=0o600, exist_ok=False)
            give_to_owner(self._path(number), self._folder)
            if segment := self.lock(number):
                self.sync()
                return segment

    def lock(self, number: int) -> Segment | None:
        """Lock a segment for writing, or return None if it is locked or deleted. Call `resume` with its
        indexed length.
        """
        path = self._path(number)
        try:
            descriptor = Descriptor(os.open(path, os.O_RDWR | os.O_CLOEXEC))
        except FileNotFoundError:
            return None
        if not (lock(descriptor) and is_file_at(descriptor, path)):
            return None
        return Segment(number, descriptor, self._open_manifest(number))

    def _open_manifest(self, number: int) -> Descriptor:
        path = self._manifest(number)
        with suppress(FileNotFoundError):
            return Descriptor(os.open(path, os.O_RDWR | os.O_CLOEXEC))
        self._manifests.mkdir(mode=0o700, exist_ok=True)
        give_to_owner(self._manifests, self._folder)
        return open_or_create(path, self._folder)

    @contextmanager
    def idle(self, number: int) -> Generator[bool]:
        """Whether a segment exists and has no writer. If so, it gets none until the block ends."""
        descriptor = self.open(number)
        if descriptor is not None and not lock(descriptor, shared=True):
            descriptor = None
        try:
            yield descriptor is not None
        finally:
            if descriptor is not None:
                unlock(descriptor)

    def pending(self, number: int) -> int | None:
        """Where a writer has noted that its uncommitted bytes start."""
        return read_pending(self._manifest(number))

    def listed(self, number: int) -> Iterator[tuple[bytes, int, int]]:
        """The digest, offset and length of the blocks in a segment's manifest."""
        return read_entries(self._manifest(number))

    def longer_than(self, lengths: Mapping[int, int]) -> list[int]:
        """The segments that are missing in `lengths`, or whose files are longer."""
        return [number for number in self.numbers() if self.size(number) > lengths.get(number, -1)]

    def free(self) -> int:
        """Bytes that the disk can still take."""
        return free_space(self._folder)[0]

    def prune_manifests(self) -> None:
        """Deletes the manifests of segments that are gone, for example because a process was killed."""
        for path in list(self._manifests.glob("*")):
            if not (self._folder / path.name).exists():
                path.unlink(missing_ok=True)

    def sync(self) -> None:
        """Puts the names of the segments on the disk."""
        sync_folder(self._folder)

    def delete(self, number: int) -> None:
        """Delete a segment that this process has locked."""
        self._path(number).unlink(missing_ok=True)
        self._manifest(number).unlink(missing_ok=True)

    def size(self, number: int) -> int:
        """Return the file size of a segment, including uncommitted bytes, or 0 if it was deleted."""
        try:
            return self._path(number).stat().st_size
        except FileNotFoundError:
            return 0

    def numbers(self) -> Iterator[int]:
        """Yield the numbers of the existing segment files."""
        with os.scandir(self._folder) as entries:
            for entry in entries:
                with suppress(ValueError):
                    yield int(entry.name, 16)


def release(segments: Iterable[Segment]) -> None:
    """Unlock segments."""
    for segment in segments:
        segment.release()


def open_or_create(path: Path, segments: Path) -> Descriptor:
    """Opens a file of the store for writing. It belongs to the owner of the folder `segments`. Raises `OSError`."""
    descriptor = Descriptor(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    give_to_owner(path, segments)
    return descriptor


@contextmanager
def alone(path: Path) -> Generator[None]:
    """Hold an exclusive lock on a file during the block, waiting for it if necessary. Raises `OSError`."""
    descriptor = open_or_create(path, path.with_name("segments"))
    lock(descriptor, wait=True)
    try:
        yield
    finally:
        unlock(descriptor)


def sync_folder(folder: Path) -> None:
    """Waits until the names in a folder are on the disk."""
    sync(Descriptor(os.open(folder, os.O_RDONLY | os.O_CLOEXEC)))


def sync(descriptor: int) -> None:
    """Waits until the data of a file or folder is on the disk."""
    sync_file(descriptor, times=False)


@contextmanager
def failing(folder: Path) -> Generator[None]:
    """Turns an `OSError` into its `failure`."""
    try:
        yield
    except OSError as error:
        raise failure(folder, error) from error


def failure(folder: Path, error: OSError) -> ContentFailed:
    """Translate an `OSError` into an error of the content store."""
    if error.errno in FULL:
        return ContentStoreFull(
            f"no room on the disk for {folder} ({error.strerror}). Free some disk space, or run `agentbus content gc`"
        )
    if error.errno in (errno.EACCES, errno.EROFS):
        return ContentFailed(
            f"this user cannot use the content store {folder} ({error.strerror}). Check its permissions, or set"
            " AGENTBUS_CONTENT to another folder"
        )
    return ContentFailed(f"can't write to {folder} ({error.strerror or error}). Check the disk and its permissions")

"""Store a log's files on disk, with atomic writes and a journal that survives `kill -9` and power failures.

The journal consists of segments named ``journal/FIRST``, and each segment consists of batches. A batch is a length and
a CRC-32 (four bytes each, little-endian), followed by a bundle of records. A batch is acknowledged only after it has
been synced. An incomplete batch at the end of the last segment was therefore never acknowledged, and is truncated when
the log is opened.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import stat
import struct
import sys
import threading
import zlib
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from .._support._file_operations import (
    create_private_folder,
    lock,
    open_file,
    open_locked,
    replace_file,
    sync_file,
    sync_path,
)
from .._support._mount_table import mounts
from ..errors import LedgerInvalid, StorageFailed
from ._log_store import JOURNAL, Batch
from ._merkle_tiles import MAX_ENTRY, WIDTH, File, decode_bundle, encode_bundle
from ._signed_checkpoints import MAX_NOTE

SYNCS = 8
"""The number of files that are synced in parallel if `syncfs` cannot be used."""
FEW = 3
"""The number of files that a checkpoint with few new records has at most. They are synced without `syncfs`."""
SEGMENT = 64 << 20
"""The size in bytes after which a new journal segment starts."""
MAX_SEGMENT = 1 << 31
SEARCHED = 1 << 31
"""The maximum number of bytes that are read to distinguish an incomplete batch from an altered batch."""
LOCK = "lock"
TEMPORARY = ".new"
_HEAD = struct.Struct("<II")
MAX_FILE = max(MAX_NOTE, WIDTH * (MAX_ENTRY + 2))
"""The maximum size of a note, a tile or a bundle."""
TOLD_SINCE = (5, 8)
TRUSTED = frozenset({"ext4", "xfs"})
"""File systems on which `syncfs` is equivalent to `fsync` on each file. A FUSE file system may never see the call."""


class LogDirectory:
    """Blocking, thread-safe access to the files and the journal in a log's folder.

    Args:
        root: The folder, which is created if it is missing.
        sync: Whether to wait until data is on the disk. Without that, a power cut can lose or damage data; a killed
            process can't.

    Attributes:
        torn: The size of the incomplete batch that the last read found at the end of the journal.
    """

    def __init__(self, root: Path, *, sync: bool = True) -> None:
        self.root = root
        self.torn = 0
        self._sync = sync
        self._lock: int | None = None
        self._segment: int | None = None  # The descriptor of the open segment.
        self._length = 0  # The acknowledged length of that segment.
        self._damaged = False  # Whether the segment may have data beyond that length.
        self._files = threading.Lock()  # A cancelled caller's write may still run when the next starts.
        self._journal = threading.Lock()
        self._pool = ThreadPoolExecutor(SYNCS, thread_name_prefix="ledger-sync")
        self._unsettled: list[Path] = []  # The files written since the last `settle`.
        self._linked: set[Path] = set()  # The folders whose entries in their parents have been synced.
        self._folder: int | None = None  # The open root folder. `syncfs` reports write errors since it was opened.
        self._sync_at_once = None

    def open(self) -> None:
        """Lock the folder for this process. Raises `LedgerInvalid` if another process has locked it."""
        create_private_folder(self.root)
        self._linked.clear()
        self.turn_journal()  # An earlier run may have ended without `close`, so its segment is read again.
        if self._lock is not None:
            return
        try:
            self._lock = open_locked(self.root / LOCK)
        except OSError as error:
            raise StorageFailed(f"{self.root}: {error.strerror}") from None
        if self._lock is None:
            raise LedgerInvalid(
                f"{self.root} is being written by another process, and a log can have only one writer. Stop that "
                "process before you start this one, or give each process its own log."
            )
        self._sync_at_once = syncing_all(self.root)
        if self._sync_at_once is not None:
            self._folder = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)

    def close(self) -> None:
        """Unlocks the folder, after running writes have ended."""
        self.turn_journal()
        with self._files:
            self._pool.shutdown(wait=True)
            # It starts threads only on demand.
            self._pool = ThreadPoolExecutor(SYNCS, thread_name_prefix="ledger-sync")
            for descriptor in (self._lock, self._folder):
                if descriptor is not None:
                    os.close(descriptor)
            self._lock = self._folder = None

    def is_written(self) -> bool:
        """Return whether a process has the log open for writing."""
        try:
            descriptor = open_file(self.root / LOCK, os.O_RDONLY)
        except OSError:
            return False
        try:
            return not lock(descriptor, shared=True)
        except OSError:
            return True
        finally:
            os.close(descriptor)

    # -- files -----------------------------------------------------------------------------------------------------

    def read(self, path: str) -> bytes | None:
        """The content of a file; None if it is missing."""
        try:
            return content_of(self.root / path)
        except FileNotFoundError, NotADirectoryError:
            return None
        except OSError as error:
            raise StorageFailed(f"{self.root / path}: {error.strerror or error}") from error

    def put(self, files: Sequence[File]) -> None:
        """Writes files, each completely or not at all. They are safe from a power cut after `settle` has returned."""
        made: set[Path] = set()
        for file in files:
            with self._files, _failing(self.root):  # Lock for each file, so that other callers do not wait for all.
                self._put(file, made, sync=False)
                self._unsettled.append(self.root / file[0])

    def settle(self) -> None:
        """Wait until all files from `put` are on disk. After `StorageFailed`, the caller must put all of them again."""
        with self._files, _failing(self.root):
            unsettled, self._unsettled = self._unsettled, []
            if not unsettled or not self._sync:
                return
            # `syncfs` also waits for the writes of other programs, which would delay a small checkpoint.
            if len(unsettled) > FEW and self._sync_at_once is not None and self._folder is not None:
                self._sync_at_once(self._folder)
            else:
                list(self._pool.map(sync_path, unsettled))
                self._sync_folders({path.parent for path in unsettled})

    def write(self, files: Sequence[File]) -> None:
        """Writes files one after the other, each completely or not at all, and on the disk before the next begins."""
        with self._files, _failing(self.root):
            for file in files:
                self._put(file, set(), sync=self._sync)
                self._sync_folders({(self.root / file[0]).parent})

    def _put(self, file: File, made: set[Path], *, sync: bool) -> None:
        path, content = file
        target = self.root / path
        if target.parent not in made:
            if not target.parent.is_dir():  # It may have been removed since it was synced.
                self._linked.difference_update(target.parents)
            target.parent.mkdir(parents=True, exist_ok=True)
            made.add(target.parent)
        replace_file(target, content, sync=sync, temporary=f"{target}{TEMPORARY}")

    def _sync_folders(self, folders: set[Path]) -> None:
        """Sync folders, and the parents of those folders whose own entries may not be durable yet."""
        if self._sync:
            chain = {above for folder in folders for above in (folder, *folder.parents) if self._holds(above)}
            new = chain - self._linked - {self.root}
            for each in folders | {folder.parent for folder in new}:
                sync_path(each)
            self._linked.update(new)

    def _holds(self, folder: Path) -> bool:
        return folder == self.root or self.root in folder.parents

    def remove(self, paths: Iterable[str]) -> None:
        """Deletes files, and empty folders of partial tiles."""
        with self._files, _failing(self.root):
            for path in paths:
                target = self.root / path
                target.unlink(missing_ok=True)
                if target.parent.suffix == ".p":
                    with suppress(OSError):
                        target.parent.rmdir()
                        self._linked.discard(target.parent)

    def paths(self) -> list[str]:
        """Return the sorted paths of all files below the folder, except the lock file."""
        found: list[str] = []
        folders = [self.root]
        while folders:  # Folders may be nested deeper than Python's recursion limit.
            with suppress(OSError), os.scandir(folders.pop()) as entries:  # Skip folders that have been removed.
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        folders.append(Path(entry.path))
                    else:
                        found.append(Path(entry.path).relative_to(self.root).as_posix())
        return sorted(path for path in found if path != LOCK)

    # -- the journal -----------------------------------------------------------------------------------------------

    def append(self, first: int, entries: Sequence[bytes]) -> None:
        """Append a batch to the journal. After `StorageFailed`, the batch is not added, and the next call removes
        its remains."""
        content = encode_bundle(entries)
        with self._journal, _failing(self.root):
            if self._segment is not None and self._length >= SEGMENT:
                os.close(self._segment)
                self._segment = None
            segment = self._segment if self._segment is not None else self._begin_segment(first)
            if self._damaged:
                os.ftruncate(segment, self._length)
                os.lseek(segment, self._length, os.SEEK_SET)
            self._damaged = True
            _write_all(segment, _HEAD.pack(len(content), zlib.crc32(content)) + content)
            if self._sync:
                sync_file(segment, times=False)
            self._damaged = False
            self._length += _HEAD.size + len(content)

    def _begin_segment(self, first: int) -> int:
        path = self.root / f"{JOURNAL}{first:020}"
        path.parent.mkdir(exist_ok=True)
        segment = open_file(path, os.O_RDWR | os.O_CREAT)
        self._segment, self._length, self._damaged = segment, os.lseek(segment, 0, os.SEEK_END), False
        self._sync_folders({path.parent})
        return segment

    def segments(self) -> list[tuple[int, Path]]:
        """The files of the journal, by the number of their first record."""
        found = (self.root / JOURNAL).glob("[0-9]*")
        return sorted((int(path.name), path) for path in found if path.name.isdecimal())

    def journal(self, *, mend: bool = True) -> list[Batch]:
        """Read the journal's batches. An incomplete end is truncated, or only skipped with ``mend=False``.

        Raises:
            LedgerInvalid: A batch before the last is damaged.
            FileNotFoundError: The log's writer deleted a segment while it was read.
        """
        segments = self.segments()
        batches: list[Batch] = []
        self.torn = 0
        for first, path in segments:
            content = content_of(path, MAX_SEGMENT)
            read, whole = _batches(first, content)
            batches.extend(read)
            if whole == len(content):
                continue
            if path != segments[-1][1] or _goes_on(content, whole):
                number = read[-1][0] + len(read[-1][1]) if read else first
                name = path.relative_to(self.root).as_posix()
                raise LedgerInvalid(f"the journal is altered at record {number}", index=number, path=name)
            self.torn = len(content) - whole
            if mend:
                os.truncate(path, whole)
        return batches

    def turn_journal(self) -> None:
        """Make the next batch start a new segment."""
        with self._journal:
            if self._segment is not None:
                os.close(self._segment)
                self._segment = None

    def drop_journal(self, before: int) -> None:
        """Delete the segments that start before this record."""
        for first, path in self.segments():
            if first < before:
                path.unlink(missing_ok=True)


def _batches(first: int, content: bytes) -> tuple[list[Batch], int]:
    """The complete batches at the beginning of a segment, and where they end."""
    batches: list[Batch] = []
    at = 0
    while at + _HEAD.size <= len(content):
        length, check = _HEAD.unpack_from(content, at)
        bundle = content[at + _HEAD.size : at + _HEAD.size + length]
        if not length or len(bundle) < length or zlib.crc32(bundle) != check:
            break
        try:
            entries = decode_bundle(bundle)
        except LedgerInvalid:
            break
        batches.append((first, entries))
        first += len(entries)
        at += _HEAD.size + length
    return batches, at


def _goes_on(content: bytes, at: int) -> bool:
    """Return whether a complete batch follows a damaged batch, which shows an alteration and not an interrupted write.

    If the search is too long, the result is also True, so that no acknowledged record is truncated.
    """
    view, left = memoryview(content), SEARCHED
    for begin in range(at + 1, len(content) - _HEAD.size):
        length, check = _HEAD.unpack_from(content, begin)
        end = begin + _HEAD.size + length
        if length > 0 and end <= len(content):
            left -= length
            if left < 0 or zlib.crc32(view[begin + _HEAD.size : end]) == check:
                return True
    return False


def _write_all(descriptor: int, content: bytes) -> None:
    view = memoryview(content)
    while view:
        view = view[os.write(descriptor, view) :]


@contextmanager
def _failing(root: Path) -> Generator[None]:
    """Turns errors of the disk into `StorageFailed`."""
    try:
        yield
    except OSError as error:
        raise StorageFailed(f"{root}: {error.strerror or error}") from error


def content_of(path: Path, most: int = MAX_FILE) -> bytes:
    """Read an untrusted file. Pipes, which could block forever, and oversized files are refused.

    Raises:
        OSError: The path cannot be read, is not a regular file, or has more than `most` bytes.
    """
    descriptor = open_file(path, os.O_RDONLY | getattr(os, "O_NONBLOCK", 0))
    with os.fdopen(descriptor, "rb", buffering=0) as file:
        about = os.fstat(descriptor)
        if stat.S_ISDIR(about.st_mode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
        if not stat.S_ISREG(about.st_mode):
            raise OSError(errno.EINVAL, "not a file", str(path))
        if about.st_size > most:
            raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), str(path))
        return file.read()


def syncing_all(folder: Path) -> Callable[[int], None] | None:
    """Return a function that syncs a folder's whole file system, or None if each file must be synced separately.

    A log with 50,000 records a second fills about 200 bundles and 200 tiles between two checkpoints. One call of
    Linux's `syncfs`, which Python does not expose, syncs them much faster than an `fsync` for each, and with almost no
    CPU time. It also waits for the writes of other programs.

    The function takes an open descriptor on that file system, and raises `OSError` if any write has failed since the
    descriptor was opened. Before Linux 5.8, syncfs(2) does not report such failures.
    """
    if sys.platform != "linux" or _kernel() < TOLD_SINCE or _kind(folder) not in TRUSTED:
        return None
    try:
        syncfs = ctypes.CDLL(None, use_errno=True).syncfs
    except OSError, AttributeError:
        return None
    syncfs.argtypes, syncfs.restype = [ctypes.c_int], ctypes.c_int

    def sync(descriptor: int) -> None:
        if syncfs(descriptor):
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))

    return sync


def _kernel() -> tuple[int, int]:
    match = re.match(r"(\d+)\.(\d+)", os.uname().release)
    return (int(match[1]), int(match[2])) if match else (0, 0)


def _kind(folder: Path) -> str:
    """Return the type of the folder's file system, or empty if its device is not listed among the mounts."""
    device = os.stat(folder).st_dev
    return next((mount.kind for mount in mounts() if mount.device == device), "")

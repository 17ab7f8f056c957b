"""Writes files so that neither a reader nor a crash ever sees half of one.

New files and folders are written under hidden names beside their final ones, synced, and renamed when all are
complete. One process at a time works on a target. It holds a lock: on the target if that is a folder, and otherwise on
a hidden file beside the target. A lock file that nobody holds marks the partial files of a killed process.

The hidden names end in ``.agentbus-part``. A target file that is itself a mount point cannot be replaced by a rename,
and is overwritten in place. Cancellation, Ctrl-C and SIGTERM remove the partial files. SIGTERM is delayed for that
purpose, but only if the program has no handler of its own and runs its event loop in the main thread. The partial files
of a killed process are removed by the next save to the same path.
"""

from __future__ import annotations

import errno
import os
import re
import secrets
import shutil
import signal
import stat
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import Self

from .._support._file_operations import sync_file, sync_path
from ._cid import Buffer
from ._file_lock import POLL_S, HeldLock, try_lock_file, try_lock_folder

LOCK, PART = ".agentbus-lock", ".agentbus-part"
TEMPORARY = re.compile(r"\..*\.[0-9a-f]{8}\.agentbus-(lock|part)", re.DOTALL)
SWEPT = 2000
"""Entries of a folder that are searched for the lock files of other targets. Without a limit, saving many files into
one folder would take quadratic time."""
SYNC_THREADS = 32
"""Files that are synced at once. The file system commits them together, which is much faster for small files."""
ACL = "system.posix_acl_access"


class Staging:
    """The changes to one target, for a ``with`` block. Without `commit`, the target stays as it was."""

    def __init__(self) -> None:
        # All files share the token, so names that the disk treats as equal collide early.
        self._token = secrets.token_hex(4)
        self._renames: deque[tuple[Path, Path]] = deque()
        self._trash: list[Path] = []
        self._unwanted: list[Path] = []
        self._unsynced: list[Path] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for path in (*(part for part, _ in self._renames), *self._trash):
            with suppress(OSError):
                remove(path)

    def part_for(self, path: Path) -> Path:
        """The hidden name under which the caller creates what `commit` renames to `path`."""
        part = _part(path, self._token)
        self._renames.append((part, path))
        return part

    def delete(self, path: Path) -> None:
        """Makes `commit` delete a file or folder."""
        self._unwanted.append(path)

    def make_folder(self, path: Path) -> None:
        """Creates a folder that `commit` syncs."""
        path.mkdir()
        self._unsynced.append(path)

    def write(self, path: Path, chunks: Iterable[Buffer], replaces: Path | None = None) -> None:
        """Creates a file. If it `replaces` a regular file, it has that file's permissions before it has any data."""
        old = status(replaces) if replaces is not None else None
        old = old if old is not None and stat.S_ISREG(old.st_mode) else None
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666 if old is None else 0o600)
        try:
            if old is not None and replaces is not None:
                _copy_permissions(replaces, old, descriptor)
            _write_all(descriptor, chunks)
            if not os.access(path, os.R_OK):  # `commit` cannot open it again
                sync_file(descriptor)
        finally:
            os.close(descriptor)
        self._unsynced.append(path)

    def commit(self) -> None:
        """Gives all new files and folders their names, and returns when the names are on the disk."""
        _sync_all(self._unsynced)  # syncing while other files are created would slow both down
        changed = {path.parent for path in (*self._unwanted, *(path for _, path in self._renames))}
        try:
            self._rename_all()
        except KeyboardInterrupt, SystemExit:  # stopping here would leave a mixture of two versions
            self._rename_all()
            raise
        _sync_all(list(changed))
        while self._trash:
            remove(self._trash[-1])
            self._trash.pop()

    def _rename_all(self) -> None:
        """Can be called again after an interruption at any point."""
        while self._unwanted:
            self._discard(self._unwanted[-1])
            self._unwanted.pop()
        while self._renames:
            part, path = self._renames[0]
            if os.path.lexists(part):
                if is_folder(part) != is_folder(path):  # a rename cannot change the kind
                    self._discard(path)
                _rename(part, path)
            self._renames.popleft()

    def _discard(self, path: Path) -> None:
        if os.path.lexists(path):
            self._trash.append(_part(path, secrets.token_hex(4)))
            try:
                os.rename(path, self._trash[-1])
            except OSError as error:
                if error.errno != errno.EXDEV:  # overlayfs cannot rename a folder of a container's image
                    raise
                remove(path)


@contextmanager
def locked(path: Path, waiting: Callable[[], object]) -> Generator[None]:
    """Excludes other writers of a target, and removes the partial files that killed writers left beside it.

    Args:
        path: a resolved path.
        waiting: is called while another process has the lock. It can raise an exception to stop the wait.
    """
    _sweep(path)
    while True:
        was_folder = is_folder(path)
        try:
            lock = try_lock_folder(path) if was_folder else _lock_beside(path.with_name(_stem(path) + LOCK))
        except OSError:  # a read-only place, which may have the content already, or a file system without locks
            break
        if lock is None:
            waiting()
            time.sleep(POLL_S)
            continue
        with lock:
            if is_folder(path) == was_folder:
                yield
                return
    yield


def _lock_beside(file: Path) -> HeldLock | None:
    lock = try_lock_file(file)
    if lock is not None and lock.found:
        stem = file.name.removesuffix(LOCK)
        with suppress(OSError):
            for name in os.listdir(file.parent):
                if name.startswith(stem) and name.endswith(PART):
                    remove_leftover(file.with_name(name))
    return lock


def _sweep(path: Path) -> None:
    names = {_stem(path) + LOCK}
    with suppress(OSError), os.scandir(path.parent) as entries:
        names |= {entry.name for entry in islice(entries, SWEPT) if entry.name.endswith(LOCK)}
    for file in map(path.with_name, filter(TEMPORARY.fullmatch, names)):
        with suppress(OSError):
            if os.path.lexists(file) and (lock := _lock_beside(file)):
                with lock:
                    pass


def remove_leftover(path: Path) -> None:
    """Removes a partial file or folder. It is renamed first: if locks do not reach all machines that share the folder,
    its writer may be alive, and must not be able to publish half of it."""
    moved = path.with_name(f"{path.name.rsplit('.', 2)[0]}.{secrets.token_hex(4)}{PART}")
    with suppress(FileNotFoundError):
        os.rename(path, moved)
        remove(moved)


def write_in_place(path: Path, chunks: Iterable[Buffer]) -> None:
    """Writes into a pipe, a device or a mounted file, which a rename would replace or cannot replace."""
    descriptor = os.open(path, os.O_WRONLY | os.O_TRUNC | os.O_NOCTTY)
    try:
        _write_all(descriptor, chunks)
        mode = os.fstat(descriptor).st_mode
        if stat.S_ISREG(mode) or stat.S_ISBLK(mode):
            sync_file(descriptor)
    finally:
        os.close(descriptor)


def needs_writing_in_place(path: Path) -> bool:
    """Whether a path leads to a pipe, a device, a mounted file, or an open file that has no name (``/dev/fd/3``)."""
    if not path.exists() or path.is_dir():
        return False
    real = os.path.realpath(path)
    return not path.is_file() or not os.path.exists(real) or os.path.ismount(real)


def status(path: Path) -> os.stat_result | None:
    """The status of a path without following a link, or None if nothing is there."""
    try:
        return path.lstat()
    except FileNotFoundError:
        return None


def is_folder(path: Path) -> bool:
    """Whether a path is a folder, and not a link to one."""
    return (found := status(path)) is not None and stat.S_ISDIR(found.st_mode)


def remove(path: Path) -> None:
    """Deletes a file, a link or a folder, if it exists."""
    if is_folder(path):
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _stem(path: Path) -> str:
    start, rest = path.name[:40], path.name[40:]
    return f".{start}.{sha256(os.fsencode(rest)).hexdigest()[:8]}"


def _part(path: Path, token: str) -> Path:
    return path.with_name(f"{_stem(path)}.{token}{PART}")


def _write_all(descriptor: int, chunks: Iterable[Buffer]) -> None:
    for chunk in chunks:
        data = memoryview(chunk)
        while data:
            data = data[os.write(descriptor, data) :]


def _rename(part: Path, path: Path) -> None:
    try:
        os.replace(part, path)
    except OSError as error:
        if error.errno != errno.EBUSY or not path.is_file():
            raise
        with part.open("rb") as file:  # a bind mount within one file system, which `ismount` does not detect
            write_in_place(path, iter(lambda: file.read(1 << 20), b""))
        part.unlink()


def _copy_permissions(path: Path, old: os.stat_result, descriptor: int) -> None:
    mode = old.st_mode & 0o777
    with suppress(OSError, AttributeError):  # only Linux has these functions
        os.removexattr(descriptor, ACL)  # inherited from the folder
    with suppress(OSError, AttributeError):
        os.setxattr(descriptor, ACL, os.getxattr(path, ACL))
    with suppress(OSError):
        os.fchown(descriptor, -1, old.st_gid)
    if os.fstat(descriptor).st_gid != old.st_gid:
        mode &= ~0o070 | (mode & 0o007) << 3  # another group gets no more than everybody had
    with suppress(OSError):  # some file systems have no permissions
        os.fchmod(descriptor, mode)
    with suppress(OSError):  # only root can give a file away
        os.fchown(descriptor, old.st_uid, -1)


def _sync_all(paths: Sequence[Path]) -> None:
    count = min(SYNC_THREADS, len(paths))
    if count <= 1:
        _sync(paths)
        return
    with ThreadPoolExecutor(count, "content-sync") as threads:
        list(threads.map(_sync, (paths[first::count] for first in range(count))))


def _sync(paths: Sequence[Path]) -> None:
    for path in paths:
        try:
            sync_path(path)
        except PermissionError:  # a folder can be writable but not readable
            continue
        except OSError as error:
            if error.errno not in {errno.EINVAL, errno.ENOTSUP}:  # some network file systems cannot sync a folder
                raise


class _SigtermHandler:
    """Delays the default action of SIGTERM until partial files are removed.

    By default SIGTERM ends a Python process at once, and no ``finally`` block runs. While files are written, this
    handler records the signal instead. The writers stop and clean up, and the last one raises the signal again, so the
    process ends with the usual status. A program that has its own handler is not affected.
    """

    def __init__(self) -> None:
        self.process = os.getpid()
        self.writers: set[threading.Event] = set()
        self.received = False

    def __call__(self, number: int, _frame: object) -> None:
        if self.received or not self.writers or self.process != os.getpid():  # a forked child has no writers
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        self.received = True
        for stop in self.writers:
            stop.set()


@contextmanager
def stop_on_sigterm(stop: threading.Event) -> Generator[None]:
    """Sets `stop` on SIGTERM, and ends the process after the block. A second SIGTERM ends the process at once.

    Only the main thread can handle signals, so this does nothing in other threads.
    """
    handler = _install() if threading.current_thread() is threading.main_thread() else None
    if handler is None:
        yield
        return
    handler.writers.add(stop)
    if handler.received:
        stop.set()
    try:
        yield
    finally:
        handler.writers.discard(stop)
        if not handler.writers and signal.getsignal(signal.SIGTERM) is handler:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            if handler.received:
                signal.raise_signal(signal.SIGTERM)


def _install() -> _SigtermHandler | None:
    current = signal.getsignal(signal.SIGTERM)
    if isinstance(current, _SigtermHandler) and current.process == os.getpid():
        return current
    if current != signal.SIG_DFL and not isinstance(current, _SigtermHandler):
        return None
    handler = _SigtermHandler()
    signal.signal(signal.SIGTERM, handler)
    return handler

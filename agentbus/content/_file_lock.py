"""Locks between processes. The system releases a lock when its process dies, so a kill never blocks others."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Self

POLL_S = 0.05
"""Seconds between two attempts to take a lock. A blocking attempt could not be cancelled."""


class FileLock:
    """A lock that this process holds until the end of its ``with`` block.

    Attributes:
        descriptor: of the locked file or folder.
        found: whether the lock file existed already, as it does after its holder was killed.
    """

    def __init__(self, descriptor: int, file: Path | None, *, found: bool) -> None:
        self.descriptor = descriptor
        self.found = found
        self._file = file

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        import fcntl

        with suppress(OSError):
            if self._file is not None:
                self._file.unlink()
        with suppress(OSError):
            fcntl.flock(self.descriptor, fcntl.LOCK_UN)  # closing is not enough if a forked child has the descriptor
        os.close(self.descriptor)


def try_lock_file(path: Path) -> FileLock | None:
    """Locks a file that exists only for this purpose, and that is deleted on release.

    Returns None if another holder has the lock. Raises `OSError` if the file cannot be created or locked.
    """
    flags = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK
    try:
        descriptor, found = os.open(path, flags | os.O_CREAT | os.O_EXCL, 0o666), False
    except FileExistsError:
        try:
            descriptor, found = os.open(path, flags), True
        except FileNotFoundError:
            return None
    return FileLock(descriptor, path, found=found) if _locked(descriptor, path) else None


def try_lock_folder(path: Path) -> FileLock | None:
    """Locks a folder without writing to it. Returns and raises as `try_lock_file`."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    return FileLock(descriptor, None, found=False) if _locked(descriptor, path) else None


def _locked(descriptor: int, path: Path) -> bool:
    """Takes the lock, or closes the descriptor."""
    import fcntl

    locked = False
    try:
        with suppress(BlockingIOError, FileNotFoundError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            locked = os.path.samestat(os.fstat(descriptor), path.stat())  # the last holder may have deleted the file
    finally:
        if not locked:
            os.close(descriptor)
    return locked

"""The lock files of an embedded server, and the private folder that contains them.

A lock belongs to the process that took it. Executed programs do not inherit it. A child of `os.fork` closes its copy,
because the lock would otherwise be held until the child exits too.
"""

from __future__ import annotations

import os
from pathlib import Path
from weakref import WeakSet

from agentbus._concurrency._platform import after_fork
from agentbus._support._file_operations import (
    create_private_folder,
    is_file_at,
    is_own,
    open_locked,
    permissions,
    restrict_command,
    unlock,
)
from agentbus._support._state_folders import remove_group_access
from agentbus.errors import ServerFailed

_HELD: WeakSet[ServerLock] = WeakSet()
"""The locks whose descriptors a forked child must close."""


class ServerLock:
    """A file lock that this process holds. The kernel releases it when the process dies, even after ``kill -9``."""

    def __init__(self, path: Path, fd: int) -> None:
        self._path = path
        self._fd: int | None = fd
        _HELD.add(self)

    @property
    def fd(self) -> int:
        """The descriptor that holds the lock. Raises `ServerFailed` after `release`."""
        if self._fd is None:
            raise ServerFailed(
                f"the lock on {self._path} was released, or belongs to the parent of this forked process"
            )
        return self._fd

    @property
    def held(self) -> bool:
        """Whether this process still holds the lock, and the locked file has not been deleted or replaced."""
        return self._fd is not None and is_file_at(self._fd, self._path)

    def release(self) -> None:
        """Release the lock, even if forked children still have its descriptor. A second call does nothing."""
        if self._fd is not None:
            unlock(self._fd)
            self.forget()

    def forget(self) -> None:
        """Close this process's descriptor. A process that has inherited the lock keeps it."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None


def try_lock(path: Path, *, shared: bool) -> ServerLock | None:
    """Lock a file, creating it if necessary. Return None at once if another process holds a conflicting lock.

    Raises:
        ServerFailed: The file cannot be opened, or its file system does not support locks.
    """
    try:
        fd = open_locked(path, shared=shared, for_child=not shared)
    except OSError as error:
        action, remedy = ("open", "a folder of yours") if error.filename else ("lock", "a local disk")
        raise ServerFailed(f"can't {action} {path} ({error.strerror}): set AGENTBUS_HOME to {remedy}") from error
    return None if fd is None else ServerLock(path, fd)


def make_private(folder: Path) -> Path:
    """Create a folder for this user alone, or check that an existing folder is private. Return its real path.

    Raises:
        ServerFailed: The folder cannot be created, belongs to another user, or is accessible to other users.
    """
    try:
        create_private_folder(folder)
        real = folder.resolve(strict=True)
        remove_group_access(real)
        own, mode = is_own(real), permissions(real) & 0o077
    except OSError as error:
        raise ServerFailed(
            f"can't create {folder} ({error.strerror}): set AGENTBUS_HOME to a folder of yours"
        ) from error
    if not own:
        raise ServerFailed(f"{real} belongs to another user: choose another folder")
    if mode:
        raise ServerFailed(
            f"{real} is accessible to other users (mode bits {mode:03o}). Run `{restrict_command(real)}`"
        )
    if not str(real).isprintable():
        raise ServerFailed(f"{str(real)!r} contains unprintable characters. Choose another folder.")
    return real


def _forget_all() -> None:
    for lock in list(_HELD):
        lock.forget()


after_fork(_forget_all)

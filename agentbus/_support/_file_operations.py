"""File locks between processes, private files, and atomic replacement of files, on Linux, macOS and Windows.

The locks are BSD locks (``flock``), or ``LockFileEx`` on Windows. The kernel releases such a lock when its last
descriptor is closed, so a killed process never blocks others. A private file has mode 0600, or on Windows an access
list for its user alone. All functions raise `OSError`, which their callers translate into errors with a remedy.

The guardian of the embedded server imports this module, which must therefore load quickly.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from contextlib import suppress

from .._text._terminal_escaping import shell_word

WINDOWS: bool = sys.platform == "win32"
TYPE_CHECKING = False
if TYPE_CHECKING or WINDOWS:
    from . import _win32

_BUSY_MS, _BUSY_POLL_MS = 2000, 10
"""How long to wait on Windows for a reader or a virus scanner to close a file."""


def open_file(path: str | os.PathLike[str], flags: int) -> int:
    """Like `os.open`, but a new file is private. On every system, the file is binary and can be renamed while open."""
    return _win32.open_file(os.fspath(path), flags) if WINDOWS else os.open(path, flags, 0o600)


def create_private_folder(path: str | os.PathLike[str]) -> None:
    """Create a folder for this user alone, unless it exists. Missing parents get the usual permissions."""
    if not WINDOWS:
        os.makedirs(path, 0o700, exist_ok=True)
        return
    os.makedirs(os.path.dirname(os.path.abspath(path)), exist_ok=True)
    try:
        _win32.create_folder(os.fspath(path))
    except OSError:
        if not os.path.isdir(path):
            raise


def permissions(file: int | str | os.PathLike[str]) -> int:
    """Return the permission bits of a path or a descriptor. On Windows, they summarize the access list."""
    if WINDOWS:
        return _win32.permissions(file if isinstance(file, int) else os.fspath(file))
    return os.stat(file).st_mode & 0o777


def is_own(path: str | os.PathLike[str]) -> bool:
    """Return whether a file or folder belongs to this process's user."""
    return _win32.is_own(os.fspath(path)) if WINDOWS else os.lstat(path).st_uid == os.geteuid()


def user_id() -> str:
    """Return the operating system's identifier of this process's user."""
    return _win32.user_sid() if WINDOWS else str(os.getuid())


def restrict_command(path: str | os.PathLike[str]) -> str:
    """Return the shell command that makes a file or folder private."""
    if WINDOWS:
        return _win32.restrict_command(os.fspath(path))
    return f"chmod {700 if os.path.isdir(path) else 600} {shell_word(path)}"


def absolute_path_in_url(text: str) -> str | None:
    """Return the path if the part of a URL after ``://`` is a Windows path, as in ``C:/data`` or ``/C:/data``."""
    path = text.removeprefix("/")
    return path if os.path.splitdrive(path)[0] and os.path.isabs(path) else None


def is_broken_pipe(error: BaseException) -> bool:
    """Return whether an error means that a pipe has no reader. Windows reports this as EINVAL without further facts."""
    if WINDOWS and isinstance(error, OSError) and error.errno == errno.EINVAL:
        return error.filename is None and getattr(error, "winerror", None) is None
    return isinstance(error, BrokenPipeError)


def when_closed(change: Callable[..., None], *paths: str | os.PathLike[str]) -> None:
    """Call `os.replace` or `os.unlink`. Windows refuses both while a reader has the file open, so wait briefly."""
    for _ in range(_BUSY_MS // _BUSY_POLL_MS if WINDOWS else 0):
        with suppress(PermissionError):
            return change(*paths)
        _win32.call("Sleep", _BUSY_POLL_MS, check=False)
    return change(*paths)


def lock(descriptor: int, *, shared: bool = False, wait: bool = False) -> bool:
    """Lock an open file or folder, and return whether the lock was taken.

    Args:
        descriptor: The open file or folder.
        shared: Take a shared lock instead of an exclusive lock.
        wait: Block until the lock is free, instead of returning False. The wait cannot be cancelled.
    """
    if WINDOWS:
        return _win32.lock(descriptor, shared=shared, wait=wait)
    import fcntl

    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))
    except OSError as error:
        # Some network file systems report a held lock as EACCES.
        if wait or error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
            raise
        return False
    return True


def unlock(descriptor: int) -> None:
    """Release a lock. Closing the descriptor is not enough if a forked child process has a copy of it."""
    if WINDOWS:
        _win32.unlock(descriptor)
        return
    import fcntl

    fcntl.flock(descriptor, fcntl.LOCK_UN)


def is_file_at(descriptor: int, path: str | os.PathLike[str]) -> bool:
    """Return whether `path` still names the open file. A lock on a deleted or replaced file excludes nobody."""
    try:
        return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except FileNotFoundError:
        return False


def open_locked(path: str | os.PathLike[str], *, shared: bool = False, for_child: bool = False) -> int | None:
    """Open and lock a file without waiting, and return the descriptor that holds the lock.

    A missing file is created with mode 0600. The result is None if another holder has the lock, or has just deleted the
    file. An `OSError` has a `filename` if opening failed, and none if locking failed.

    With `for_child`, the lock is exclusive, and a child that inherits the descriptor keeps the lock. All users of the
    file must then set this option.
    """
    if WINDOWS and for_child:  # A child does not inherit locks there, but it does inherit the sole right to write.
        try:
            return _win32.open_file(os.fspath(path), os.O_RDWR | os.O_CREAT, only_writer=True)
        except OSError as error:
            if getattr(error, "winerror", 0) == _win32.SHARING_VIOLATION:
                return None
            raise
    descriptor = open_file(path, os.O_RDWR | os.O_CREAT)
    locked = False
    try:
        locked = lock(descriptor, shared=shared) and is_file_at(descriptor, path)
    finally:
        if not locked:
            os.close(descriptor)
    return descriptor if locked else None


def replace_file(
    path: str | os.PathLike[str], content: bytes, *, sync: bool = True, temporary: str | None = None
) -> None:
    """Create or replace a file atomically: readers see either the old content or the new content.

    The new file has mode 0600. If writing fails, the old file is unchanged and no temporary file remains.

    Args:
        path: The file to replace.
        content: The new content.
        sync: Flush the content to disk before the rename. To make the rename durable too, call `sync_path` on the
            folder afterwards.
        temporary: The path of the temporary file, for a single writer that cleans up after a crash. An existing file
            at that path is replaced. By default, the temporary file is hidden and has a random name.
    """
    if temporary is None:
        folder, name = os.path.split(path)
        temporary = os.path.join(folder, f".{name}.{os.urandom(4).hex()}")
    try:
        file = open(temporary, "xb", opener=open_file)  # noqa: SIM115
    except FileExistsError:  # Do not reuse the file: it may have other permissions, or be a link.
        os.unlink(temporary)
        file = open(temporary, "xb", opener=open_file)  # noqa: SIM115
    try:
        with file:
            file.write(content)
            if sync:
                file.flush()
                sync_file(file.fileno())
        when_closed(os.replace, temporary, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary)
        raise


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    """Like `os.pwrite`, for a descriptor with a single writer. On Windows, the file position changes."""
    if not WINDOWS:
        return os.pwrite(descriptor, data, offset)
    os.lseek(descriptor, offset, os.SEEK_SET)
    return os.write(descriptor, data)


def sync_file(descriptor: int, *, times: bool = True) -> None:
    """Flush an open file or folder to disk. Without `times`, its timestamps may be left out, which is faster."""
    if not WINDOWS:
        import fcntl

        if full := getattr(fcntl, "F_FULLFSYNC", None):  # On macOS, `fsync` leaves the data in the drive's cache.
            try:
                fcntl.fcntl(descriptor, full)
                return
            except OSError as error:
                if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):
                    raise
    (os.fsync if times else getattr(os, "fdatasync", os.fsync))(descriptor)


def sync_path(path: str | os.PathLike[str]) -> None:
    """Flush the content of a file, or the entries of a folder, to disk."""
    if WINDOWS and os.path.isdir(path):  # Python cannot open a folder there. NTFS journals the entries.
        return
    descriptor = open_file(path, os.O_RDWR if WINDOWS else os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_tree(folder: str | os.PathLike[str]) -> None:
    """Flush all files and folders below a folder to disk."""
    for parent, _, names in os.walk(folder):
        for name in (*names, "."):
            sync_path(f"{parent}/{name}")

"""Find a writable folder for the identity files that a node renews while it runs.

A container often has no home folder and a read-only file system. Its renewable state then goes into the temporary
folder or into shared memory, and is lost with the container.
"""

from __future__ import annotations

import stat
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from .._support._file_operations import create_private_folder, is_own, permissions, user_id
from .._support._state_folders import state_home
from ..errors import ConfigurationError
from ._credentials import RealmFile


def realm_folder_name(realm: RealmFile) -> str:
    """Return a folder name that differs even between realms of the same name."""
    return f"{realm.realm}-{realm.account[1:9].lower()}"


def identity_folder(realm: RealmFile) -> Path:
    """Return a private, writable folder for this user's identities in a realm. Raises `ConfigurationError`."""
    for parent in _parents():
        with suppress(OSError, ConfigurationError):
            folder = _private(_private(parent()) / realm_folder_name(realm))
            tempfile.TemporaryFile(dir=folder).close()
            return folder
    raise ConfigurationError(
        "there is no writable folder for the node's identity. Set AGENTBUS_HOME to a folder that this user can write."
    )


def existing_identity_folders(realm: RealmFile) -> list[Path]:
    """Return the folders that `identity_folder` may have returned to this user, without creating any."""
    found: list[Path] = []
    for parent in _parents():
        with suppress(OSError, ConfigurationError):
            found.append(_checked(_checked(parent()) / realm_folder_name(realm)))
    return found


def all_identity_folders() -> list[Path]:
    """Like `existing_identity_folders`, for all realms."""
    found: list[Path] = []
    for parent in _parents():
        with suppress(OSError, ConfigurationError):
            for folder in sorted(_checked(parent()).iterdir()):
                with suppress(OSError):
                    found.append(_checked(folder))
    return found


def _parents() -> list[Callable[[], Path]]:
    private = f"agentbus-{user_id()}"
    return [
        lambda: state_home() / "identities",
        lambda: Path(tempfile.gettempdir(), private),
        lambda: Path("/dev/shm", private),
    ]


def _private(folder: Path) -> Path:
    """Create a folder. Raises `OSError` if it exists, and another user could replace its files."""
    create_private_folder(folder)
    return _checked(folder)


def _checked(folder: Path) -> Path:
    if not stat.S_ISDIR(folder.lstat().st_mode) or not is_own(folder) or permissions(folder) & stat.S_IWOTH:
        raise PermissionError(folder)
    return folder

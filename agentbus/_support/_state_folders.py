"""The folders in which agentbus stores a user's state."""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from ..errors import ConfigurationError
from ._file_operations import WINDOWS

CONTENT_VARIABLE = "AGENTBUS_CONTENT"
REPLICATED = "replicated"
"""The name of a marker file in a content store with replicated content. Nodes that find it start replication."""


def state_home(environment: Mapping[str, str] = os.environ) -> Path:
    """Return the folder for agentbus's state.

    This is ``$AGENTBUS_HOME``, or else ``$XDG_STATE_HOME/agentbus``, or else ``~/.local/state/agentbus``.

    Raises:
        ConfigurationError: Neither variable is set, and the user has no home folder.
    """
    if home := environment.get("AGENTBUS_HOME"):
        return Path(home).expanduser().absolute()
    state = environment.get("XDG_STATE_HOME", "")
    if Path(state).is_absolute():
        return Path(state) / "agentbus"
    try:
        return Path.home() / ".local" / "state" / "agentbus"
    except RuntimeError as error:
        raise ConfigurationError("this user has no home folder: set AGENTBUS_HOME to a folder of yours") from error


def remove_group_access(path: Path) -> None:
    """Make a file or folder private again, if it is in `state_home`, is this user's, and only its group has access.

    Kubernetes gives a pod's ``fsGroup`` access to all files of a volume when it mounts that volume. Any other path is
    left as it is, so the caller must still check the permissions.
    """
    if WINDOWS:
        return
    with suppress(OSError, ConfigurationError):
        real = Path(os.path.realpath(path))
        if not real.is_relative_to(os.path.realpath(state_home())):
            return
        descriptor = os.open(real, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            found = os.fstat(descriptor)
            if found.st_uid == os.geteuid() and found.st_mode & stat.S_IRWXG and not found.st_mode & stat.S_IRWXO:
                os.fchmod(descriptor, found.st_mode & stat.S_IRWXU)
        finally:
            os.close(descriptor)


def content_folder(environment: Mapping[str, str] = os.environ) -> Path:
    """Return AGENTBUS_CONTENT, or else ``content`` in AGENTBUS_HOME. Raises `ConfigurationError`."""
    if chosen := environment.get(CONTENT_VARIABLE):
        return Path(chosen).expanduser().absolute()
    return state_home(environment) / "content"

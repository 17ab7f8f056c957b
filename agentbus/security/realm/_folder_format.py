"""The format version of a realm's folder, which is stored in its file ``format``."""

from __future__ import annotations

from pathlib import Path

from ..._text._terminal_escaping import shell_command
from ...errors import ConfigurationError
from ...transports._format_version import FORMAT_VERSION, UNRECORDED_VERSION
from .._credentials import read_secret, write_secret

_FILE = "format"


def read_format(folder: Path) -> int:
    """Return a folder's format. Raises `ConfigurationError` for a newer format."""
    path = folder / _FILE
    if not path.exists():
        return UNRECORDED_VERSION
    text = read_secret(path, "restore it from a backup").strip()
    if not text.isdecimal():
        raise ConfigurationError(f"{path} is damaged. Restore it from a backup.")
    if int(text) > FORMAT_VERSION:
        raise ConfigurationError(f"{folder} was written by a newer agentbus. Upgrade agentbus on this machine.")
    return int(text)


def require_current_format(folder: Path) -> None:
    """Raise `ConfigurationError` unless this agentbus can use the folder as it is."""
    if read_format(folder) < FORMAT_VERSION:
        raise ConfigurationError(
            f"the realm in {folder} has not been migrated to this version of agentbus. Stop its nodes, and run this "
            f"command while its servers are running: {shell_command('agentbus', 'realm', 'push', folder)}"
        )


def write_format(folder: Path) -> None:
    write_secret(folder / _FILE, f"{FORMAT_VERSION}\n")

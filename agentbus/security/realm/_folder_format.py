"""The format version of a realm's folder, which is stored in its file ``format``."""

from __future__ import annotations

from pathlib import Path

from ..._text._terminal_escaping import shell_command
from ...errors import ConfigurationError
from .._credentials import read_secret, write_secret

FORMAT = 1
_FILE = "format"


def read_format(folder: Path) -> int:
    """Return a folder's format, which is 0 without the file. Raises `ConfigurationError` for an unknown format."""
    path = folder / _FILE
    text = read_secret(path, "restore it from a backup").strip() if path.exists() else "0"
    if not text.isdecimal():
        raise ConfigurationError(f"{path} is damaged. Restore it from a backup.")
    if int(text) > FORMAT:
        raise ConfigurationError(f"{folder} was written by a newer agentbus. Upgrade agentbus on this machine.")
    return int(text)


def require_current_format(folder: Path) -> None:
    """Raise `ConfigurationError` unless this agentbus can use the folder as it is."""
    if read_format(folder) < FORMAT:
        raise ConfigurationError(
            f"the realm in {folder} has not been migrated to this version of agentbus. Stop its nodes, and run this "
            f"command while its servers are running: {shell_command('agentbus', 'realm', 'push', folder)}"
        )


def write_format(folder: Path) -> None:
    write_secret(folder / _FILE, f"{FORMAT}\n")

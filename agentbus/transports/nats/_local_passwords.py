"""Let a user's nodes find the password of a hub or a site that the same user has configured on this machine.

``agentbus site`` stores each password in ``$AGENTBUS_HOME/passwords``, under the server's port and name. Many servers
use port 4222, so a client reads the name from the server's greeting before it chooses a password. All hubs have one
name, so a file has one line for each server that was configured with that name and port. A client tries them in turn.
"""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path
from urllib.parse import quote

from ..._support._file_operations import replace_file
from ..._support._state_folders import state_home
from ...errors import ConfigurationError

USER = "agentbus"


def password_file(server_name: str, port: int) -> Path:
    """Return the file for a server's password. Raises `ConfigurationError` if the user has no home folder."""
    return state_home() / "passwords" / f"{port}-{quote(server_name, safe='@', errors='replace')}"


def store_password(server_name: str, port: int, password: str) -> None:
    """Store a password before the earlier ones, so that only this user can read it.

    Raises `OSError` or `ConfigurationError`.
    """
    path = password_file(server_name, port)
    path.parent.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.parent.mkdir(mode=0o700, exist_ok=True)
    earlier = path.read_bytes().split() if path.exists() else []
    replace_file(path, b"\n".join(dict.fromkeys([password.encode(), *earlier])))


def find_passwords(server_name: str, port: int, *, own_address: str, peer_address: str) -> list[str]:
    """Return the stored passwords for a connection, newest first.

    A server can claim any name, so a stored password is never sent to another machine.
    """
    if peer_address != own_address and not ip_address(peer_address).is_loopback:
        return []
    try:
        return password_file(server_name, port).read_text("utf-8").split()
    except OSError, ValueError, ConfigurationError:
        return []  # The server then refuses the connection, and that error explains how to pass a password.

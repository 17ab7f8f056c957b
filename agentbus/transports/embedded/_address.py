"""The address and login of an embedded server, and a health check for it."""

from __future__ import annotations

import asyncio
import contextlib
import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from agentbus.transports.embedded._server_guardian import ADDRESS

_LINE_LIMIT = 1 << 16


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerAddress:
    """The address and login of a running server. `repr` does not show the password.

    Attributes:
        host, port: The address on which the server listens.
        user, password: The login. A shared server gets a new password on each start.
        server_name: A name that is unique to this run of the server, and appears in its INFO message.
        server_pid, guardian_pid: The process ids of the server and of its guardian process.
        machine: The host name of the machine on which the server runs.
    """

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    server_name: str
    server_pid: int
    guardian_pid: int
    machine: str

    @property
    def url(self) -> str:
        """The URL of the server, without the user and password."""
        return f"nats://[{self.host}]:{self.port}" if ":" in self.host else f"nats://{self.host}:{self.port}"


def read_address(folder: Path) -> ServerAddress | None:
    """Return the address that the guardian has written, or None if no server is running."""
    try:
        written: dict[str, Any] = json.loads((folder / ADDRESS).read_text("utf-8"))
        return ServerAddress(**written)
    except (FileNotFoundError, ValueError, TypeError):
        return None


async def answers(address: ServerAddress) -> bool:
    """Whether this exact server accepts the login and replies to a PING. The caller must set a deadline."""
    try:
        reader, writer = await asyncio.open_connection(address.host, address.port, limit=_LINE_LIMIT)
    except OSError:
        return False
    try:
        greeting = await reader.readline()
        if not greeting.startswith(b"INFO ") or json.loads(greeting[5:]).get("server_name") != address.server_name:
            return False
        login = {"user": address.user, "pass": address.password, "verbose": False, "pedantic": False, "name": "probe"}
        writer.write(b"CONNECT " + json.dumps(login).encode() + b"\r\nPING\r\n")
        return (await reader.readline()).startswith(b"PONG")
    except (OSError, ValueError):  # ValueError: the line is too long, or is not JSON
        return False
    finally:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()

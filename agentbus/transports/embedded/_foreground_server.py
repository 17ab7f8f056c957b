"""An embedded nats-server that runs in the foreground, for as long as the program that started it.

It uses the same folder layout as a shared server, so the user's other programs can reach it through ``embedded://``.
Unlike a shared server, it listens on a given address, keeps its password, and exits with its program, even after
``kill -9``. It always requires a password, whatever address it listens on.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import secrets
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from agentbus._concurrency._platform import require_unix
from agentbus._concurrency._process import ChildProcess
from agentbus.errors import ConfigurationError, ServerFailed
from agentbus.transports.embedded._config import ServerOptions, is_public, render, server_folder
from agentbus.transports.embedded._file_lock import ServerLock, make_private, try_lock
from agentbus.transports.embedded._guardian_launcher import (
    ServerAddress,
    answers,
    failure_stamp,
    failure_text,
    find_server,
    late_text,
    read_address,
    spawn,
)
from agentbus.transports.embedded._server_guardian import CONFIG, GUARDIAN_LOCK, LOG, write_private

if TYPE_CHECKING:
    from agentbus.transports.embedded._server_guardian import Plan

CREDENTIALS = "credentials.json"
_POLL_S = 0.01
_STOP_S = 6.0
_SHORTEST_PASSWORD = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerCredentials:
    """The login of a foreground server. The password must have at least 8 characters.

    Raises:
        ConfigurationError: The user is empty, the password is too short, or either is not printable.
    """

    user: str
    password: str

    def __post_init__(self) -> None:
        if not self.user or not (self.user + self.password).isprintable():
            raise ConfigurationError("a server's user and password must be printable, and the user must not be empty")
        if len(self.password) < _SHORTEST_PASSWORD or self.password.startswith("$2"):
            raise ConfigurationError(
                f"a server's password must have {_SHORTEST_PASSWORD} characters or more and must not start with '$2'"
            )

    def __repr__(self) -> str:
        return f"ServerCredentials(user={self.user!r})"


class ForegroundServer:
    """A running foreground server.

    Attributes:
        address: The address and login of the server.
        folder: The folder with the server's data, configuration and logs.
        config: The generated configuration file.
        log: The log file.
    """

    def __init__(self, folder: Path, address: ServerAddress, ended: asyncio.Future[Any]) -> None:
        self.address = address
        self.folder = folder
        self.config = folder / CONFIG
        self.log = folder / LOG
        self._ended = ended

    async def wait(self) -> None:
        """Wait without a timeout until the server exits unexpectedly, and then raise `ServerFailed`."""
        await asyncio.shield(self._ended)
        raise ServerFailed(failure_text(self.folder))


@asynccontextmanager
async def reserve_folder(folder: Path) -> AsyncGenerator[ServerLock]:
    """Keep other programs from starting a server in a folder. Raises `ServerFailed` if a server is running there.

    A program that restarts its server needs this. Otherwise, a local node would start a server of its own in the gap.
    """
    where = await asyncio.to_thread(make_private, folder)
    lock = try_lock(where / GUARDIAN_LOCK, shared=False)
    if lock is None:
        raise ServerFailed(
            f"a server is already running in {where}. Stop the programs that use it, or choose another folder with "
            "--data."
        )
    try:
        yield lock
    finally:
        lock.forget()  # A guardian that is still stopping keeps the lock.


@asynccontextmanager
async def serve(
    folder: Path | None = None,
    *,
    host: str = "127.0.0.1",
    port: int = 4222,
    options: ServerOptions | None = None,
    credentials: ServerCredentials | None = None,
    timeout_s: float = 10.0,
    reservation: ServerLock | None = None,
) -> AsyncGenerator[ForegroundServer]:
    """Run a server for the duration of the ``async with`` block.

    Args:
        folder: The server's folder. The default is the folder of ``embedded://``.
        host: The address to listen on. Clients on other machines send the password unencrypted. Unless
            this is a loopback address, the server drops a silent client after 15 to 20 s.
        port: The port, or 0 for any free port.
        options: The server's options, or None for the defaults.
        credentials: The login. By default, it is read from the folder, or generated and stored there with mode 0600.
        timeout_s: Seconds to wait for the server to start.
        reservation: The result of `reserve_folder`, if the caller has reserved the folder.

    Raises:
        ServerFailed: The port or the folder is in use, or the server did not start. The message names the remedy.
        ConfigurationError: An argument is invalid.
    """
    require_unix("a server in the foreground", "Use embedded://, start nats-server yourself")
    if not 0 <= port < 1 << 16 or not host:
        raise ConfigurationError(
            f"can't listen on port {port} of {host!r}. The port must be 0 to 65535, and the host must not be empty."
        )
    where = await asyncio.to_thread(make_private, folder or server_folder())
    login = credentials or stored_credentials(where)
    stamp = failure_stamp(where)
    async with reserve_folder(where) if reservation is None else contextlib.nullcontext(reservation) as lock:
        write_private(str(where / CONFIG), render(options or ServerOptions(), where, public=is_public(host)))
        plan: Plan = {
            "binary": str(await asyncio.to_thread(find_server)),
            "foreground": True,
            "host": host,
            "port": port,
            "user": login.user,
            "password": login.password,
        }
        guardian = ChildProcess(spawn(where, lock, plan), stop_s=_STOP_S)
    assert guardian.stdin is not None
    async with guardian:
        try:
            yield ForegroundServer(where, await _up(where, stamp, guardian, timeout_s), guardian.wait())
        finally:
            with contextlib.suppress(BrokenPipeError):
                guardian.stdin.close()


def stored_credentials(folder: Path) -> ServerCredentials:
    """Read the credentials in the folder, or generate and store them. Raises `ServerFailed` if they are invalid."""
    path = folder / CREDENTIALS
    try:
        stored = json.loads(path.read_text("utf-8"))
        return ServerCredentials(user=str(stored["user"]), password=str(stored["password"]))
    except FileNotFoundError:
        made = ServerCredentials(user="agentbus", password=secrets.token_hex(24))
        write_private(str(path), json.dumps({"user": made.user, "password": made.password}))
        return made
    except (ValueError, KeyError, TypeError, ConfigurationError) as error:
        raise ServerFailed(
            f"{path} does not contain a valid user and password. To generate new ones, delete it."
        ) from error


async def _up(folder: Path, stamp: tuple[int, int] | None, guardian: ChildProcess, timeout_s: float) -> ServerAddress:
    address: ServerAddress | None = None
    try:
        async with asyncio.timeout(timeout_s):
            while guardian.running:
                address = read_address(folder)
                if address is not None and await answers(address):
                    return address
                await asyncio.sleep(_POLL_S)
    except TimeoutError:
        raise ServerFailed(late_text(folder, address, timeout_s)) from None
    if failure_stamp(folder) == stamp:
        raise ServerFailed(f"the server in {folder} was stopped before it was up")
    raise ServerFailed(failure_text(folder))

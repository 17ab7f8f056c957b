"""Run a realm's nats-server as a child process that ends with this program."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from ..._concurrency._process import ChildProcess
from ..._support._file_operations import open_locked, unlock
from ...errors import NotConnected, ServerFailed
from ...messaging._sites._config_syntax import config_text
from ...transports.embedded._guardian_launcher import find_server
from ...transports.embedded._server_guardian import file_tail
from ...transports.embedded._server_launcher import launch_server, until_listening
from ._operator_folder import RealmFolder
from ._server_config import with_websocket
from ._server_folders import ServerFolders
from ._server_push_and_drift import system_connection

OUTPUT = "server.out"
_STOP_S = 5.0


class RealmServer:
    """A running server of a realm.

    Attributes:
        folder: The folder with the server's configuration, data and output.
        pid: The server's process id.
    """

    def __init__(self, folder: Path, process: ChildProcess) -> None:
        self.folder = folder
        self.pid = process.pid
        self._process = process

    async def wait(self) -> None:
        """Waits until the server ends by itself, and raises `ServerFailed` then."""
        await self._process.wait()
        raise _ended(self.folder)


@asynccontextmanager
async def serve_realm(
    realm: RealmFolder,
    *,
    now_s: int,
    timeout_s: float = 10.0,
    websocket_port: int | None = None,
    websocket_origins: Sequence[str] = (),
) -> AsyncGenerator[RealmServer]:
    """Run the realm's first server inside an ``async with`` block. The server also ends if this process is killed.

    Args:
        websocket_port: The WebSocket port, if any. Unlike `ServerOptions.websocket_port` (plain, on 127.0.0.1), it uses
            TLS and the NATS port's address.
        websocket_origins: As in `ServerOptions`.

    Raises:
        ServerFailed: The server did not start. The message has its last output.
    """
    number, url = min(realm.state.server_urls.items())
    folder = realm.server(number)
    config = "server.conf"
    if websocket_port is not None:
        settings = with_websocket(ServerFolders(folder.parent).config(number), websocket_port, websocket_origins)
        config = "websocket.conf"
        (folder / config).write_text(config_text(settings), "utf-8")
    binary = await asyncio.to_thread(find_server)
    deadline_s = time.monotonic() + timeout_s
    async with AsyncExitStack() as stack:
        # A second server would open the first server's streams before it finds that its port is in use.
        if (descriptor := open_locked(folder / OUTPUT)) is None:
            raise ServerFailed(f"the server in {folder} is already running. Stop it first.")
        stack.callback(os.close, descriptor)
        stack.callback(unlock, descriptor)
        process = await stack.enter_async_context(launch_server(binary, folder, config, OUTPUT, stop_s=_STOP_S))
        try:
            async with asyncio.timeout(timeout_s):
                if not await until_listening(process, folder):
                    raise _ended(folder)
            # A server that listens is still useless if, for example, its certificate has expired.
            left_s = max(0.1, deadline_s - time.monotonic())
            async with system_connection(realm, now_s, left_s, url=url):
                pass
        except (NotConnected, TimeoutError) as error:
            if not process.running:
                raise _ended(folder) from None
            why = str(error) or "it has not opened its ports"
            raise ServerFailed(f"the server in {folder} is not up after {timeout_s:g} s: {why}") from None
        yield RealmServer(folder, process)


def _ended(folder: Path) -> ServerFailed:
    return ServerFailed(f"the server in {folder} has ended. Its last output was:\n{file_tail(folder / OUTPUT)}")

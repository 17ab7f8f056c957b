"""Run a realm's nats-server as a child process that ends with this program."""

from __future__ import annotations

import asyncio
import ctypes
import signal
import sys
from asyncio.subprocess import Process
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from ...errors import NotConnected, ServerFailed
from ...transports.embedded._guardian_launcher import find_server
from ...transports.nats._transport import Endpoint, NatsTransport
from .._credentials import trusting
from ._operator_folder import RealmFolder
from ._server_config import with_websocket

OUTPUT = "server.out"
_TAIL = 2000
_STOP_S = 5.0
_LAST_WORDS_S = 1.0


class RealmServer:
    """A running server of a realm.

    Attributes:
        folder: The folder with the server's configuration, data and output.
        pid: The server's process id.
    """

    def __init__(self, folder: Path, process: Process) -> None:
        self.folder = folder
        self.pid = process.pid
        self._process = process

    async def wait(self) -> None:
        """Waits until the server ends by itself, and raises `ServerFailed` then."""
        await self._process.wait()
        raise ServerFailed(_ended(self.folder))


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
        websocket_port: The port for WebSocket connections from web pages, or None for no WebSocket support. This port
            uses TLS, and listens on the same address as the server's NATS port. In contrast,
            `ServerOptions.websocket_port` has no TLS, and listens on 127.0.0.1.
        websocket_origins: The origins of the web pages that may connect, as in `ServerOptions`.

    Raises:
        ServerFailed: The server did not start. The error message includes the end of the server's output.
    """
    folder = realm.server()
    config = "server.conf"
    if websocket_port is not None:
        text = with_websocket((folder / config).read_text("utf-8"), websocket_port, websocket_origins)
        config = "websocket.conf"
        (folder / config).write_text(text, "utf-8")
    binary = await asyncio.to_thread(find_server)
    with (folder / OUTPUT).open("wb") as output:
        process = await asyncio.create_subprocess_exec(
            binary, "-c", config, cwd=folder, stdout=output, stderr=output, preexec_fn=end_with_parent
        )
    try:
        await _until_up(realm, process, now_s, timeout_s)
        yield RealmServer(folder, process)
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.terminate()
            try:
                async with asyncio.timeout(_STOP_S):
                    await process.wait()
            except TimeoutError:
                process.kill()
                await process.wait()


async def _until_up(realm: RealmFolder, process: Process, now_s: int, timeout_s: float) -> None:
    """Waits until the server accepts the operator's connection."""
    pair, user = realm.system_user(now_s)
    public = realm.public
    url = public.urls[0]

    async def endpoint() -> Endpoint:
        return Endpoint(url=url, jwt=user, sign=pair.sign, tls=trusting(public), tls_first=public.tls_first)

    transport = NatsTransport(url, name="probe", tls=trusting(public), resolve=endpoint)
    connecting = asyncio.ensure_future(transport.connect(timeout_s=timeout_s))
    ending = asyncio.ensure_future(process.wait())
    try:
        await asyncio.wait((connecting, ending), return_when=asyncio.FIRST_COMPLETED)
        if ending.done():
            raise ServerFailed(_ended(realm.server()))
        await connecting
    except NotConnected as error:
        await asyncio.wait((ending,), timeout=_LAST_WORDS_S)
        if ending.done():
            raise ServerFailed(_ended(realm.server())) from None
        raise ServerFailed(f"the server in {realm.server()} is not up after {timeout_s:g} s: {error}") from None
    finally:
        connecting.cancel()
        ending.cancel()
        await asyncio.wait((connecting, ending))
        await transport.close()


def _ended(folder: Path) -> str:
    text = (folder / OUTPUT).read_text("utf-8", "replace")[-_TAIL:].strip()
    return f"the server in {folder} has ended. Its last output was:\n{text}"


def end_with_parent() -> None:
    """Make the calling child process end when its parent ends (Linux only)."""
    if sys.platform == "linux":
        set_parent_death_signal = 1
        ctypes.CDLL(None).prctl(set_parent_death_signal, int(signal.SIGKILL), 0, 0, 0)

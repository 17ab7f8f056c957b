"""The gateway's server."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, TypeVar, cast

from ...errors import AgentBusError, ConfigurationError
from ...observability._loggers import get_logger
from ..store import BlockStore
from ._path_resolution import PublicBlocks
from ._request import GatewayRefusal, read_request
from ._response import GatewayResponse, answer

if TYPE_CHECKING:
    from typing import Self


try:
    from aiohttp import web
except ImportError:
    raise ConfigurationError("the gateway needs aiohttp: pip install 'agentbus-network[web]'") from None

FULL = b"too many clients are connected: try again in some seconds\n"
LEAVE_S = 1.0
"""How long a client that was turned away may take to read why."""

Handle = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


T = TypeVar("T")

PORT = 8080
THREADS = 4
"""Read blocks from the disk."""
PART = 1 << 16
"""Bytes that a client has to take in time."""
GRACE_S = 0.5
"""How long answers may go on after `Gateway.stop`."""
METHODS = "GET, HEAD, OPTIONS"
HEADERS = {
    "Access-Control-Allow-Origin": "*",
    "Access-Control-Expose-Headers": "Content-Length, Content-Location, Content-Disposition, Etag",
    "Server": "agentbus",
    "X-Content-Type-Options": "nosniff",
}
"""Of each answer. Web pages from anywhere may ask: all of it is public."""
PREFLIGHT = {"Access-Control-Allow-Methods": METHODS, "Access-Control-Allow-Headers": "*", "Allow": METHODS}


class Gateway:
    """Gives the public content of a store to any client of IPFS.

    Args:
        store: stays open for as long as the gateway runs.
        realm: whose content.
        host: an address of this machine; ``0.0.0.0`` for all.
        port: 0 for any that is free.
        max_connections: further ones are told to try again.
        patience_s: how long a client may take to send the head of a request, and to take 64 KiB of an answer.

    Attributes:
        url: where it listens, after `start`.
    """

    def __init__(
        self,
        store: BlockStore,
        *,
        realm: str = "default",
        host: str = "127.0.0.1",
        port: int = PORT,
        max_connections: int = 100,
        patience_s: float = 30.0,
    ) -> None:
        self.url = ""
        self._blocks = PublicBlocks(store, realm)
        self._address = host, port
        self._most = max_connections
        self._patience_s = patience_s
        self._log = get_logger("agentbus", realm=realm)

    async def start(self) -> None:
        """Listens. Raises `ConfigurationError` if it can't at that address."""
        host, port = self._address
        self._connections = ConnectionLimiter(self._handle, most=self._most, patience_s=self._patience_s)
        try:
            self._server = await asyncio.get_running_loop().create_server(self._connections.accept, host, port)
        except (OSError, OverflowError) as error:
            raise ConfigurationError(f"no gateway at {host}:{port} ({error}): choose another port or host") from error
        self._threads = ThreadPoolExecutor(THREADS, "agentbus-gateway")
        port = self._server.sockets[0].getsockname()[1]
        self.url = f"http://{f'[{host}]' if ':' in host else host}:{port}"

    async def stop(self) -> None:
        """Ends all connections. The store may be closed afterwards."""
        self._server.close()
        await self._connections.close(GRACE_S)
        await self._server.wait_closed()
        await asyncio.to_thread(self._threads.shutdown)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.transport is not None:
            request.transport.set_write_buffer_limits(0)  # what was written has left when `write` returns
        try:
            return await self._answer(request)
        except GatewayRefusal as declined:
            if declined.status == 404 and "only-if-cached" in request.headers.get("Cache-Control", ""):
                return web.Response(status=412, headers=HEADERS)
            headers = HEADERS | {"Cache-Control": "no-store"} | ({"Allow": METHODS} if declined.status == 405 else {})
            return web.Response(status=declined.status, text=f"{declined}\n", headers=headers)

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "OPTIONS":
            return web.Response(status=204, headers=HEADERS | PREFLIGHT)
        if request.method not in {"GET", "HEAD"}:
            raise GatewayRefusal(
                405, f"no {request.method} here: content is added with `agentbus content add --public`"
            )
        if request.headers.get("Service-Worker") == "script":
            raise GatewayRefusal(400, "blocks are no programs: a service worker can't be loaded from here")
        asked = read_request(request.raw_path, ",".join(request.headers.getall("Accept", [])))
        found = await self._in_thread(partial(answer, self._blocks, asked))
        headers = HEADERS | found.headers | {"Etag": f'"{found.etag}"'}
        if any(tag.value in {"*", found.etag} for tag in request.if_none_match or ()):
            return web.Response(status=304, headers=headers)
        response = web.StreamResponse(headers=headers)
        response.content_length = found.size
        await response.prepare(request)
        if request.method == "GET":
            with closing(found):
                await self._send(request, response, found)
        return response

    async def _send(self, request: web.BaseRequest, response: web.StreamResponse, found: GatewayResponse) -> None:
        """Sends a body as fast as the client takes it. One that ends early is cut off: nobody takes it for whole."""
        try:
            while piece := await self._in_thread(partial(next, found.body, b"")):
                for at in range(0, len(piece), PART):
                    async with asyncio.timeout(self._patience_s):
                        await response.write(piece[at : at + PART])
            return
        except (ConnectionError, TimeoutError):
            pass  # the client has left, or sleeps
        except AgentBusError as error:
            self._log.warning("an answer of the gateway ended early", path=request.raw_path, error=str(error))
        if request.transport is not None:
            request.transport.abort()

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, work)


async def serve(
    store: BlockStore,
    *,
    realm: str = "default",
    host: str = "127.0.0.1",
    port: int = PORT,
    started: Callable[[str], object] | None = None,
) -> None:
    """Runs a `Gateway` until it is cancelled. `started` is told its URL."""
    async with Gateway(store, realm=realm, host=host, port=port) as gateway:
        if started is not None:
            started(gateway.url)
        await asyncio.Event().wait()


class ConnectionLimiter(web.Server):
    """Makes the protocol of each connection.

    Args:
        handle: answers a request.
        most: connections that may be open.
        patience_s: how long one may take to send the head of a request, also before the first byte of it.
    """

    def __init__(self, handle: Handle, *, most: int, patience_s: float) -> None:
        super().__init__(handle, keepalive_timeout=patience_s, access_log=None)
        self._most = most
        self._open = 0
        self._leaving: set[asyncio.Transport] = set()

    def accept(self) -> asyncio.BaseProtocol:
        """The protocol of a new connection."""
        if self._open >= self._most:
            return _OverloadProtocol(self._leaving)
        self._open += 1
        return self()

    def connection_lost(self, handler: web.RequestHandler, exc: BaseException | None = None) -> None:
        self._open -= 1
        super().connection_lost(handler, exc)

    async def close(self, grace_s: float) -> None:
        """Ends all connections; those with an answer under way after `grace_s`."""
        transports = [*self._leaving, *(each.transport for each in self.connections)]
        self.pre_shutdown()
        await self.shutdown(grace_s)
        for transport in filter(None, transports):
            transport.abort()  # one whose client does not read would never close


class _OverloadProtocol(asyncio.Protocol):
    """Says that there are too many connections, and closes this one."""

    def __init__(self, leaving: set[asyncio.Transport]) -> None:
        self._leaving = leaving

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport = cast("asyncio.Transport", transport)  # uvloop's is of no such class
        self._leaving.add(transport)
        head = f"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 5\r\nContent-Length: {len(FULL)}\r\n"
        transport.write(f"{head}Content-Type: text/plain\r\nConnection: close\r\n\r\n".encode() + FULL)
        transport.write_eof()  # closed at once, it would lose the answer to a client that is still sending
        self._end = asyncio.get_running_loop().call_later(LEAVE_S, transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._end.cancel()
        self._leaving.discard(self._transport)

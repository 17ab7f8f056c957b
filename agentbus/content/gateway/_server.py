"""The HTTP server of the gateway, with its connection limit and timeouts."""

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
    raise ConfigurationError("the gateway needs aiohttp. Run: pip install 'agentbus-network[web]'") from None

FULL = b"too many clients are connected. Try again in a few seconds\n"
LEAVE_S = 1.0
"""Seconds that a refused client has to read the error response."""

Handle = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


T = TypeVar("T")

PORT = 8080
THREADS = 4
"""The number of threads that read blocks from disk."""
PART = 1 << 16
"""The number of bytes that a client must receive within `patience_s`."""
GRACE_S = 0.5
"""Seconds that responses may continue after `Gateway.stop`."""
METHODS = "GET, HEAD, OPTIONS"
HEADERS = {
    "Access-Control-Allow-Origin": "*",
    "Access-Control-Expose-Headers": "Content-Length, Content-Location, Content-Disposition, Etag",
    "Server": "agentbus",
    "X-Content-Type-Options": "nosniff",
}
"""The headers of every response. All served content is public, so any origin is allowed."""
PREFLIGHT = {"Access-Control-Allow-Methods": METHODS, "Access-Control-Allow-Headers": "*", "Allow": METHODS}


class Gateway:
    """Serves the public content of a store to IPFS clients.

    Args:
        store: The store, which must stay open while the gateway runs.
        realm: The realm whose content is served.
        host: The local address to listen on, or ``0.0.0.0`` for all addresses.
        port: The port to listen on, or 0 for any free port.
        max_connections: The connection limit. Further clients receive status 503.
        patience_s: The time that a client has to send the head of a request, and to receive 64 KiB of a response.

    Attributes:
        url: The URL of the gateway, after `start`.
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
        """Start listening. Raises `ConfigurationError` if the address is not available."""
        host, port = self._address
        self._connections = ConnectionLimiter(self._handle, most=self._most, patience_s=self._patience_s)
        try:
            self._server = await asyncio.get_running_loop().create_server(self._connections.accept, host, port)
        except (OSError, OverflowError) as error:
            raise ConfigurationError(
                f"the gateway cannot listen on {host}:{port} ({error}). Choose another port or host"
            ) from error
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
            request.transport.set_write_buffer_limits(0)  # `write` then returns only after the data was sent.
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
                405, f"{request.method} is not allowed. Add content with `agentbus content add --public`"
            )
        if request.headers.get("Service-Worker") == "script":
            raise GatewayRefusal(400, "a service worker cannot be loaded from this gateway")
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
        """Send a body as fast as the client reads. On an error, abort the connection so that the body cannot look
        complete.
        """
        try:
            while piece := await self._in_thread(partial(next, found.body, b"")):
                for at in range(0, len(piece), PART):
                    async with asyncio.timeout(self._patience_s):
                        await response.write(piece[at : at + PART])
            return
        except (ConnectionError, TimeoutError):
            pass  # The client has disconnected or stalled.
        except AgentBusError as error:
            self._log.warning("a gateway response ended early", path=request.raw_path, error=str(error))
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
    """Run a `Gateway` until cancelled. `started` is called with its URL."""
    async with Gateway(store, realm=realm, host=host, port=port) as gateway:
        if started is not None:
            started(gateway.url)
        await asyncio.Event().wait()


class ConnectionLimiter(web.Server):
    """An HTTP server that answers connections above a limit with status 503.

    Args:
        handle: Handles a request.
        most: The maximum number of open connections.
        patience_s: The time limit for sending the head of a request, including the wait for its first byte.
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
        """Close all connections. Responses in progress get `grace_s` seconds to finish."""
        transports = [*self._leaving, *(each.transport for each in self.connections)]
        self.pre_shutdown()
        await self.shutdown(grace_s)
        for transport in filter(None, transports):
            transport.abort()  # A connection whose client does not read would never close.


class _OverloadProtocol(asyncio.Protocol):
    """Sends status 503 and closes the connection."""

    def __init__(self, leaving: set[asyncio.Transport]) -> None:
        self._leaving = leaving

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport = cast("asyncio.Transport", transport)  # The transport of uvloop is not a subclass.
        self._leaving.add(transport)
        head = f"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 5\r\nContent-Length: {len(FULL)}\r\n"
        transport.write(f"{head}Content-Type: text/plain\r\nConnection: close\r\n\r\n".encode() + FULL)
        transport.write_eof()  # Closing at once would discard the response if the client is still sending.
        self._end = asyncio.get_running_loop().call_later(LEAVE_S, transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._end.cancel()
        self._leaving.discard(self._transport)

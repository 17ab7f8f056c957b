"""The HTTP server of the gateway."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Self

from ..._web import WebServer  # It comes first, because it names the missing extra.

# isort: split

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.types import Receive, Scope, Send

from ..._lowlevel import get_logger
from ...errors import AgentBusError
from ..store import BlockStore
from ._path_resolution import PublicBlocks
from ._request_parsing import GatewayRefusal, read_request
from ._response import GatewayResponse, answer

PORT = 8080
THREADS = 4
"""The number of threads that read blocks from disk."""
PART = 1 << 16
"""The number of bytes in one write."""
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
        host: The local address, or ``0.0.0.0`` for all.
        port: The port, or 0 for any free port.
        max_connections: The connection limit. Further clients receive status 503.
        patience_s: A client's time to send its request line and headers, and to receive each 64 KiB.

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
        self._server = WebServer(
            self._handle,
            name="the gateway",
            host=host,
            port=port,
            max_connections=max_connections,
            patience_s=patience_s,
        )
        self._log = get_logger("agentbus", realm=realm)

    async def start(self) -> None:
        """Start listening. Raises `ConfigurationError` if the address is not available."""
        self._threads = ThreadPoolExecutor(THREADS, "agentbus-gateway")
        await self._server.start()
        self.url = self._server.url

    async def stop(self) -> None:
        """Ends all connections. The store may be closed afterwards."""
        await self._server.stop()
        await asyncio.to_thread(self._threads.shutdown)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def _handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        try:
            response = await self._answer(request)
        except GatewayRefusal as declined:
            response = _refusal(request, declined)
        if isinstance(response, Response):
            await response(scope, receive, send)
            return
        with closing(response):
            await self._send(request, response, send)

    async def _answer(self, request: Request) -> Response | GatewayResponse:
        if request.method == "OPTIONS":
            return Response(status_code=204, headers=HEADERS | PREFLIGHT)
        if request.method not in {"GET", "HEAD"}:
            raise GatewayRefusal(
                405, f"{request.method} is not allowed. Add content with `agentbus content add --public`"
            )
        if request.headers.get("Service-Worker") == "script":
            raise GatewayRefusal(400, "a service worker cannot be loaded from this gateway")
        asked = read_request(_target(request), ",".join(request.headers.getlist("Accept")))
        found = await self._in_thread(partial(answer, self._blocks, asked))
        cached = {tag.strip().removeprefix("W/") for tag in request.headers.get("If-None-Match", "").split(",")}
        if cached & {"*", f'"{found.etag}"'}:
            return Response(status_code=304, headers=_headers_of(found))
        return found

    async def _send(self, request: Request, found: GatewayResponse, send: Send) -> None:
        """Send a body as fast as the client reads. On an error, abort the connection so that the body cannot look
        complete.
        """
        headers = _headers_of(found) | ({} if found.size is None else {"Content-Length": str(found.size)})
        encoded = [(name.encode(), value.encode()) for name, value in headers.items()]
        await send({"type": "http.response.start", "status": 200, "headers": encoded})
        try:
            while request.method == "GET" and (piece := await self._in_thread(partial(next, found.body, b""))):
                for at in range(0, len(piece), PART):
                    await send({"type": "http.response.body", "body": piece[at : at + PART], "more_body": True})
                if await request.is_disconnected():
                    return
        except AgentBusError as error:
            self._log.warning("a gateway response ended early", path=_target(request), error=str(error))
            request.state.abort()
        else:
            await send({"type": "http.response.body"})

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, work)


def _target(request: Request) -> str:
    """Return the path and query as the client wrote them."""
    path, query = request.scope["raw_path"], request.scope["query_string"]
    return (path + b"?" + query if query else path).decode(errors="surrogateescape")


def _headers_of(found: GatewayResponse) -> dict[str, str]:
    return HEADERS | found.headers | {"Etag": f'"{found.etag}"'}


def _refusal(request: Request, declined: GatewayRefusal) -> Response:
    if declined.status == 404 and "only-if-cached" in request.headers.get("Cache-Control", ""):
        return Response(status_code=412, headers=HEADERS)
    headers = HEADERS | {"Cache-Control": "no-store"} | ({"Allow": METHODS} if declined.status == 405 else {})
    return PlainTextResponse(f"{declined}\n", declined.status, headers)


async def serve(
    store: BlockStore,
    *,
    realm: str = "default",
    host: str = "127.0.0.1",
    port: int = PORT,
    started: Callable[[str], object] | None = None,
) -> None:
    """Run a `Gateway` until cancelled, and call `started` with its URL once it listens."""
    async with Gateway(store, realm=realm, host=host, port=port) as gateway:
        if started is not None:
            started(gateway.url)
        await asyncio.Event().wait()

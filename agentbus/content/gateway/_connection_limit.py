"""Connections of the gateway: as many as there may be, and an answer for those who come when it is full."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import cast

from ...errors import ConfigurationError

try:
    from aiohttp import web
except ImportError:
    raise ConfigurationError("the gateway needs aiohttp: pip install 'agentbus-network[web]'") from None

FULL = b"too many clients are connected: try again in some seconds\n"
LEAVE_S = 1.0
"""How long a client that was turned away may take to read why."""

Handle = Callable[[web.BaseRequest], Awaitable[web.StreamResponse]]


class Connections(web.Server):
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
            return _Full(self._leaving)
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


class _Full(asyncio.Protocol):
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

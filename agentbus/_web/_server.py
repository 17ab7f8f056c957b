"""An HTTP server that runs inside a node.

`uvicorn.Server` is made to own its process: it takes over signals, and exits if its port is in use. So we open the
listening socket ourselves and give each connection to uvicorn's protocol class. uvicorn also waits for ever for a
client that never finishes its request or never reads, so `_GuardedProtocol` adds those time limits.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from email.utils import formatdate
from functools import lru_cache, partial
from typing import Any, Self

import h11
from starlette.types import ASGIApp
from uvicorn import Config
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from .._concurrency._tasks import cancel_and_wait
from .._support._shared_listeners import BACKLOG, SharedListeners
from ..errors import ConfigurationError
from ._certificate import tls_context

PROGRESS_BYTES = 1 << 16
"""The number of bytes that a client must send or receive within `patience_s`."""
HEAD_BYTES = 1 << 16
"""Room for the head of a request. An OAuth token that lists many groups exceeds the default of h11."""
GRACE_S = 0.5
"""Seconds that responses may continue after `WebServer.stop`."""
LEAVE_S = 1.0
"""Seconds that a refused client has to read the error response."""
FULL = b"too many clients are connected. Try again in a few seconds\n"

_errors = logging.getLogger("uvicorn.error.agentbus")
_errors.setLevel(logging.ERROR)  # uvicorn warns of each malformed request, so any client could fill the log.


class WebServer:
    """Serves an ASGI application until `stop`. It installs no signal handlers and sends no lifespan events.

    A handler can cut its connection with ``request.state.abort()``, so that a partial body cannot look complete.
    A handler that has read its body needs no task that waits for a disconnect. ``request.state.when_receivable(f)``
    calls ``f`` once there is a reason to call `receive` again, and returns a function that withdraws ``f``.

    Args:
        app: The application, usually from `web_app`.
        name: What error messages call this server.
        host: The local address to listen on.
        port: The port to listen on, or 0 for any free port.
        tls_cert: A PEM file with the certificate chain. With it, the server accepts only HTTPS.
        tls_key: A PEM file with the private key, unless `tls_cert` contains the key.
        max_connections: The connection limit. Further clients receive status 503.
        patience_s: The time that a client has to send the head of a request, and to send or receive 64 KiB of a body.
        agent: The name of the agent that serves. In a worker process, all copies of this agent share the port.

    Attributes:
        url: The address that the server listens on, after `start`.
    """

    def __init__(
        self,
        app: ASGIApp,
        *,
        name: str = "the server",
        host: str = "127.0.0.1",
        port: int = 0,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        max_connections: int = 4096,
        patience_s: float = 30.0,
        agent: str = "",
    ) -> None:
        self.url = ""
        self._name, self._host, self._port, self._agent = name, host, port, agent
        self._tls = tls_context(tls_cert, tls_key)
        self._max_connections, self._patience_s = max_connections, patience_s
        self._config = Config(
            app, http="h11", ws="none", lifespan="off", interface="asgi3", log_config=None, proxy_headers=False
        )
        self._config.h11_max_incomplete_event_size = HEAD_BYTES
        self._config.timeout_keep_alive = int(patience_s) + 1
        self._state = ServerState()
        self._transports: set[asyncio.Transport] = set()

    async def start(self) -> None:
        """Start listening. Raises `ConfigurationError` if the address is not available."""
        host, port = self._host, self._port
        serve = partial(
            asyncio.get_running_loop().create_server,
            self._accept,
            backlog=BACKLOG,
            ssl=self._tls,
            ssl_handshake_timeout=self._patience_s if self._tls else None,
        )
        try:
            if self._agent and SharedListeners.source is not None:
                self._listeners = [await serve(sock=each) for each in SharedListeners.source(self._agent, host, port)]
            else:
                self._listeners = [await serve(host, port)]
        except (OSError, OverflowError) as error:
            raise ConfigurationError(
                f"{self._name} cannot listen on {host}:{port} ({error}). Choose another port or host"
            ) from error
        port = self._listeners[0].sockets[0].getsockname()[1]
        self.url = f"{'https' if self._tls else 'http'}://{f'[{host}]' if ':' in host else host}:{port}"

    def stop_listening(self) -> None:
        """Accept no more connections. A connection that has an open request is closed after the response."""
        for listener in self._listeners:
            listener.close()
        for connection in self._state.connections:
            if cycle := getattr(connection, "cycle", None):
                cycle.keep_alive = False

    async def stop(self) -> None:
        """Close all connections, and return when all handlers have ended."""
        self.stop_listening()
        try:
            await self._wait_for_handlers()
        finally:
            for connection in self._state.connections:
                if isinstance(connection, _GuardedProtocol):
                    connection.reset_if_unfinished()
            for transport in list(self._transports):
                transport.abort()  # A connection whose client does not read would never close.
        await asyncio.sleep(0)
        await self._wait_for_handlers()  # Streaming handlers notice the disconnect and clean up.
        await cancel_and_wait(*self._state.tasks)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def _accept(self) -> asyncio.Protocol:
        return _GuardedProtocol(self._config, self._state, self._transports, self._max_connections, self._patience_s)

    async def _wait_for_handlers(self) -> None:
        if self._state.tasks:
            await asyncio.wait(self._state.tasks, timeout=GRACE_S)


@lru_cache(maxsize=1)
def _http_date(second: int) -> bytes:
    return formatdate(second, usegmt=True).encode()


class _GuardedProtocol(H11Protocol):
    """uvicorn's HTTP/1.1 connection, with a connection limit and with time limits for a client that stalls."""

    app: Any

    def __init__(
        self,
        config: Config,
        state: ServerState,
        transports: set[asyncio.Transport],
        max_connections: int,
        patience_s: float,
    ) -> None:
        super().__init__(config, state, {})
        self.logger, self.access_log = _errors, False
        self._application, self.app = self.app, self._run
        self._transports, self._max_connections, self._patience_s = transports, max_connections, patience_s
        self._refused = False
        self._receivers: dict[Callable[[], None], None] = {}  # See `_when_receivable`.
        self._received = self._unsent = 0
        self._read_at = self._written_at = self.loop.time()

    def connection_made(self, transport: asyncio.Transport) -> None:  # pyright: ignore[reportIncompatibleMethodOverride]
        self._refused = len(self.connections) >= self._max_connections
        super().connection_made(transport)
        self._transports.add(transport)
        if not self._refused:
            self._timer = self.loop.call_later(self._patience_s / 4, self._check_progress)
            return
        self.connections.discard(self)
        head = f"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 5\r\nContent-Length: {len(FULL)}\r\n"
        transport.write(f"{head}Content-Type: text/plain\r\nConnection: close\r\n\r\n".encode() + FULL)
        if transport.can_write_eof():
            transport.write_eof()  # Closing at once would discard the response if the client is still sending.
        self._timer = self.loop.call_later(LEAVE_S, transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        self._transports.discard(self.transport)
        super().connection_lost(exc)
        self._unset_keepalive_if_required()
        self.app = self._application  # `_run` refers to this object. See there why a cycle matters.
        self._wake_receivers()

    def data_received(self, data: bytes) -> None:
        if self._refused:
            return
        if self.conn.their_state is h11.IDLE:
            self.server_state.default_headers = [(b"date", _http_date(int(time.time())))]
        self._received += len(data)
        # The rest of a body that was already answered earns no more time.
        if self._received >= PROGRESS_BYTES and self.conn.our_state is not h11.DONE:
            self._received, self._read_at = 0, self.loop.time()
        super().data_received(data)
        self._wake_receivers()

    def _when_receivable(self, callback: Callable[[], None]) -> Callable[[], object]:
        self._receivers[callback] = None
        # uvicorn pauses after a large body or a pipelined request. Only `receive` resumes, and reveals a disconnect.
        if self.cycle.disconnected or self.flow.read_paused:
            self._wake_receivers()
        return partial(self._receivers.pop, callback, None)

    def _wake_receivers(self) -> None:
        while self._receivers:
            callback, _ = self._receivers.popitem()
            callback()

    def on_response_complete(self) -> None:
        self._received, self._read_at = 0, self.loop.time()
        super().on_response_complete()

    def resume_writing(self) -> None:
        self._written_at = self.loop.time()
        super().resume_writing()

    def _check_progress(self) -> None:
        now, unsent = self.loop.time(), self.transport.get_write_buffer_size()
        if not unsent or unsent <= self._unsent - PROGRESS_BYTES:
            self._unsent, self._written_at = unsent, now
        self._unsent = max(self._unsent, unsent)
        if unsent or self.conn.their_state not in (h11.IDLE, h11.SEND_BODY):
            self._read_at = now  # It is not the client's turn to send.
        if now - min(self._read_at, self._written_at) > self._patience_s:
            self._abort()
        else:
            self._timer = self.loop.call_later(self._patience_s / 4, self._check_progress)

    def reset_if_unfinished(self) -> None:
        """Make closing send a TCP reset, because in HTTP/1.0 an orderly close marks the end of a complete body."""
        cycle, has_unsent = self.cycle, self.transport.get_write_buffer_size()
        if cycle and cycle.scope["http_version"] == "1.0" and (has_unsent or not cycle.response_complete):
            with suppress(OSError, AttributeError):  # The connection is closed already.
                own = self.transport.get_extra_info("socket")
                own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def _abort(self) -> None:
        self.reset_if_unfinished()
        if self.cycle:
            self.cycle.disconnected = True  # Otherwise uvicorn logs the unfinished response as an error.
        self.transport.abort()

    async def _run(self, scope: Any, receive: Any, send: Any) -> None:
        scope["state"]["abort"] = self._abort
        scope["state"]["when_receivable"] = self._when_receivable
        try:
            await self._application(scope, receive, send)
        except asyncio.CancelledError:
            self._abort()  # The task ends here. uvicorn would log its cancellation as an error.
        finally:
            # This object keeps the scope. `short_pauses` may have frozen both, and frozen cycles are rarely collected.
            del scope["state"]["abort"], scope["state"]["when_receivable"]

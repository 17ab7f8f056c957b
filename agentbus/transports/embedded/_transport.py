"""The transport for ``embedded://``, which keeps the embedded nats-server running and connects to it.

The server's address is resolved before every connection attempt. This restarts a server that has died, and finds a
server whose port has changed.
"""

from __future__ import annotations

import asyncio

from ...errors import Unauthorized
from .._interface import LinkWatcher
from ..nats._transport import Endpoint, NatsTransport
from ._server import EmbeddedServer, acquire_url

ANYWHERE = "nats://127.0.0.1"


class EmbeddedTransport(NatsTransport):
    """A transport that connects to this user's embedded nats-server.

    Args:
        where: The part of the URL after ``embedded://``, which is empty, a name or an absolute path.
        name: The name of the connection.
    """

    def __init__(self, where: str, *, name: str = "agentbus") -> None:
        super().__init__(ANYWHERE, name=name, resolve=self._resolve)
        self._where = f"embedded://{where}"
        self._server: EmbeddedServer | None = None

    @property
    def url(self) -> str:
        return self._where

    async def connect(self, *, timeout_s: float = 10.0, watcher: LinkWatcher | None = None) -> None:
        """Start the server if necessary, and connect to it. See `Transport.connect`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        if self._server is None:
            self._server = await acquire_url(self._where, timeout_s=timeout_s)
        try:
            while True:
                try:
                    await super().connect(timeout_s=max(0.1, deadline - loop.time()), watcher=watcher)
                    return
                except Unauthorized:
                    # The server was restarted in the meantime, and has a new password.
                    if loop.time() >= deadline:
                        raise
        except BaseException:
            self._server.release()
            self._server = None
            raise

    async def close(self, *, timeout_s: float = 1.0) -> None:
        """Close the connection, and release the server. See `Transport.close`."""
        try:
            await super().close(timeout_s=timeout_s)
        finally:
            if self._server is not None:
                self._server.release()
                self._server = None

    async def _resolve(self) -> Endpoint:
        assert self._server is not None, "connect before resolving"
        address = await self._server.ensure()
        return Endpoint(url=address.url, user=address.user, password=address.password)

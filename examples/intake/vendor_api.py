"""A stand-in for the outside API. It refuses empty texts, and calls beyond its rate."""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import uvicorn
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from .vendors import CALLS_PER_S


class VendorApi:
    """The ASGI application is `app`.

    Attributes:
        keys: The idempotency keys of the successful lookups. The API bills each key once.
        takes_s: The duration of a lookup.
        throttled: The number of calls that were answered with 429.
    """

    def __init__(self) -> None:
        self.app = Starlette(routes=[Route("/lookups", self._look_up, methods=["POST"])])
        self.keys: set[str] = set()
        self.takes_s = 0.02
        self.throttled = 0
        self._recent_s: deque[float] = deque(maxlen=CALLS_PER_S)

    @asynccontextmanager
    async def serve(self) -> AsyncGenerator[str]:
        """Serve the API on a free loopback port, and yield its URL."""
        config = uvicorn.Config(self.app, log_config=None, lifespan="off")
        config.load()
        server = uvicorn.Server(config)
        server.lifespan = config.lifespan_class(config)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            await server.startup([listener])  # `server.serve` would replace the program's signal handlers.
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            finally:
                await server.shutdown()

    async def _look_up(self, request: Request) -> Response:
        now_s = asyncio.get_running_loop().time()
        if len(self._recent_s) == CALLS_PER_S and now_s - self._recent_s[0] < 1:
            self.throttled += 1
            return Response(status_code=429, headers={"Retry-After": "1"})
        self._recent_s.append(now_s)
        if not (await request.json())["text"]:
            return Response(status_code=422)
        await asyncio.sleep(self.takes_s)
        self.keys.add(request.headers["Idempotency-Key"])
        return JSONResponse({"vendor": "ACME"})

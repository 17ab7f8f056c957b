"""`Gateway`, the agent that serves other agents over HTTP, and its check of keys and rates."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing
from math import ceil
from pathlib import Path

from starlette.datastructures import Headers
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute
from starlette.types import ASGIApp, Receive, Scope, Send

from .._subjects import check_name
from .._validation import count, names
from .._web import WebServer, checked_public_url, error_response, is_loopback, web_app
from ..agents._agent import Agent
from ..agents._decorators import lifespan
from ..agents._handler_context import Context
from ..collector import collect_all
from ..errors import AgentBusError, ConfigurationError
from ._a2a_server import a2a_routes
from ._catalog import Catalog
from ._clients import ClientRegistry
from ._frontend import Frontend
from ._mcp_http import mcp_routes
from ._openai_chat import chat_routes
from ._plain_http import http_routes
from ._responses import escape_line_breaks, failure_response

BURST = 200
"""The number of concurrent requests after which we collect garbage."""
COLLECT_AFTER_S = 0.05
UNKNOWN_PATH = (
    "the gateway does not have this path. Use /mcp, /a2a/NAME, /v1/chat/completions, /v1/models, "
    "/agents/NAME/BEHAVIOR or /openapi.json"
)

PROTOCOLS: list[Callable[[Frontend], AbstractAsyncContextManager[Sequence[BaseRoute]]]] = [
    mcp_routes,
    chat_routes,
    http_routes,
    a2a_routes,
]


class Gateway(Agent):
    """Serves agents to the clients of MCP, A2A, OpenAI's chat API and plain HTTP.

    The paths are ``/mcp`` for MCP, ``/a2a/NAME`` for A2A, ``/v1`` for the chat API, and ``/agents/NAME/BEHAVIOR`` and
    ``/openapi.json`` for plain HTTP. ``NAME`` is the name of an agent. The agents may run on any node, and may start
    after the gateway.

    Args:
        agents: The names of the agents to serve.
        port: The port to listen on, or 0 for any free port.
        host: The local address to listen on. To listen on an address other than loopback, you must also set `clients`.
        clients: The path of a ``clients.toml`` file, which lists the permitted clients and the hashes of their API
            keys. Without this file, clients need no key, and agents see the gateway as the sender of every request.
        public_url: The address that clients use, such as ``https://example.org/agents`` behind a proxy.
        tls_cert: A PEM file with the certificate chain. If this argument is set, the gateway accepts only HTTPS.
        tls_key: A PEM file with the certificate's private key.

    Attributes:
        url: The address that the gateway listens on, once it has started.

    Raises:
        ConfigurationError: An argument is not valid. If the clients file or a TLS file is invalid, the error is raised
            later, when the gateway starts.
    """

    def __init__(
        self,
        agents: Sequence[str],
        *,
        port: int = 8000,
        host: str = "127.0.0.1",
        clients: str | os.PathLike[str] | None = None,
        public_url: str | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
    ) -> None:
        self.url = ""
        self._agents = served_names(agents)
        if clients is None and not is_loopback(host):
            raise ConfigurationError(
                f"without a clients file, anyone who reaches {host!r} could use the agents. Set --clients (clients=), "
                "or listen on 127.0.0.1"
            )
        self._host, self._port = host, count("port", port)
        self._clients = None if clients is None else Path(clients).absolute()
        self._public_url = checked_public_url(public_url)
        self._tls_cert, self._tls_key = tls_cert, tls_key

    @lifespan
    async def _serve(self, ctx: Context) -> AsyncIterator[None]:
        registry = ClientRegistry(ctx, self._agents, self._clients)
        await registry.load()
        async with AsyncExitStack() as stack:
            catalog = await stack.enter_async_context(aclosing(Catalog(ctx)))
            frontend = Frontend(ctx, catalog, self._public_url, needs_key=self._clients is not None)
            routes = [route for each in PROTOCOLS for route in await stack.enter_async_context(each(frontend))]
            admission = Middleware(_Admission, registry)
            app = web_app(routes, host=self._host, public_url=self._public_url, middleware=[admission])
            app.add_exception_handler(AgentBusError, _render_failure)
            app.router.default = error_response(404, UNKNOWN_PATH)
            server = WebServer(
                app,
                name="the gateway",
                host=self._host,
                port=self._port,
                tls_cert=self._tls_cert,
                tls_key=self._tls_key,
                agent=ctx.me,
            )
            self.url = (await stack.enter_async_context(server)).url
            ctx.log.info("gateway ready", url=self.url, agents=list(self._agents))
            following = asyncio.create_task(registry.follow(), name=f"{ctx.me}: clients file")
            stack.push_async_callback(asyncio.wait, [following])
            stack.callback(following.cancel)
            yield


def served_names(agents: Sequence[str]) -> tuple[str, ...]:
    served = tuple(dict.fromkeys(check_name(agent, "agent") for agent in names(agents)))
    if not served:
        raise ConfigurationError('a gateway needs the names of the agents to serve, as in Gateway(["assistant"])')
    return served


async def _render_failure(request: Request, error: Exception) -> Response:
    assert isinstance(error, AgentBusError)
    return failure_response(error)


class _Admission:
    """Finds the client of each request, and refuses a request without a valid key or above the client's rate."""

    def __init__(self, app: ASGIApp, registry: ClientRegistry) -> None:
        self._app, self._registry = app, registry
        self._open = self._peak = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        scheme, _, key = Headers(scope=scope).get("authorization", "").partition(" ")
        client = self._registry.find(key.strip() if scheme.lower() == "bearer" else "")
        if client is None:
            text = "the key is missing or not valid. Send the header `Authorization: Bearer KEY`"
            await error_response(401, text, {"WWW-Authenticate": "Bearer"})(scope, receive, send)
        elif client.tokens is not None and not client.tokens.take(1, client.ctx.now()):
            wait_s = max(1, ceil(client.tokens.retry_s()))
            text = f"the client {client.name!r} has exceeded its rate. Try again in {wait_s} s"
            await error_response(429, text, {"Retry-After": str(wait_s)})(scope, receive, send)
        else:
            abort = scope["state"]["abort"]
            client.aborts.add(abort)
            self._open += 1
            self._peak = max(self._peak, self._open)
            try:
                await self._app({**scope, "user": client}, receive, escape_line_breaks(send))
            finally:
                client.aborts.discard(abort)
                self._open -= 1
                self._collect_after_burst()

    def _collect_after_burst(self) -> None:
        """The SDKs leave reference cycles, and `short_pauses` has frozen those of long requests. Without a complete
        collection, each burst would add to the memory until the memory has doubled.
        """
        if self._peak >= BURST and self._open <= self._peak // 20:
            self._peak = self._open
            asyncio.get_running_loop().call_later(COLLECT_AFTER_S, collect_all)

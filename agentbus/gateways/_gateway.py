"""`Gateway`, the agent that serves other agents over HTTP."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing
from math import inf
from pathlib import Path
from typing import cast

from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute

from .._subjects import check_name
from .._validation import count, names
from .._web import WebServer, checked_origin, checked_public_url, error_response, is_loopback, web_app
from ..agents._agent import Agent
from ..agents._decorators import lifespan, on_stop
from ..agents._handler_context import Context, host_of
from ..errors import AgentBusError, ConfigurationError
from ..runtime._agent_view import AgentHost
from ._a2a_server import a2a_routes
from ._admission import Admission, Entrance, metadata_route
from ._calls import CallFactory
from ._catalog import Catalog
from ._clients import ClientRegistry
from ._draining import Drain
from ._endings import Ending
from ._frontend import Frontend
from ._mcp_http import mcp_routes
from ._openai_chat import chat_routes
from ._plain_http import http_routes
from ._quota import Quotas
from ._store import GatewayStore

CHAT_HEADER = "X-Chat-Id"
MARGIN_S = 0.05
"""A stop hook is cancelled after `drain_s`, so we end the draining this much earlier."""
ERRORS_S = 2.0
"""Seconds that interrupted requests have to store and send their errors."""
UNKNOWN_PATH = (
    "the gateway does not have this path. Use /mcp, /a2a/NAME, /v1/chat/completions, /v1/models, "
    "/agents/NAME/BEHAVIOR, /openapi.json or /healthz"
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
    after the gateway. ``/healthz`` needs no key, and has status 200 while the gateway can take requests.

    When the gateway stops, open requests get the node's `drain_s` to finish, and then receive an error.

    Args:
        agents: The names of the agents to serve.
        port: The port to listen on, or 0 for any free port.
        host: The local address to listen on. To listen on an address other than loopback, you must also set `clients`.
        clients: The path of a ``clients.toml`` file, which lists the permitted clients and the hashes of their API
            keys. Without this file, clients need no key, and agents see the gateway as the sender of every request.
        public_url: The address that clients use, such as ``https://example.org/agents`` behind a proxy, or several
            such addresses.
        tls_cert: A PEM file with the certificate chain. If this argument is set, the gateway accepts only HTTPS.
        tls_key: A PEM file with the certificate's private key.
        allow_origin: The origins of web pages that may call the gateway (CORS), such as ``https://app.example.org``.
            ``"*"`` allows all origins, and needs `clients`.
        public_cards: Whether A2A's agent cards can be read without a key.
        chat_header: The HTTP header in which a client of the chat API names a chat. Only named chats have a session.
        quota_mib: The storage, in MiB, for the tasks, sessions and images of each client that has no quota of its own.
            The default is 64, or 192 without `clients`.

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
        public_url: str | Sequence[str] | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        allow_origin: str | Sequence[str] = (),
        public_cards: bool = False,
        chat_header: str = CHAT_HEADER,
        quota_mib: float | None = None,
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
        self._public_urls = [checked_public_url(url) for url in names(public_url or ()) if url]
        self._origins = [checked_origin(origin) for origin in names(allow_origin)]
        if clients is None and {"*", "null"} & {*self._origins}:
            raise ConfigurationError(
                "without a clients file, the origins '*' and 'null' would let any web page use the agents. "
                "Set --clients (clients=), or name the page's origin"
            )
        if not re.fullmatch(r"[A-Za-z0-9_-]+", chat_header):
            raise ConfigurationError(f"{chat_header!r} is not the name of an HTTP header. Write it like {CHAT_HEADER}")
        if quota_mib is not None and not 0 < quota_mib < inf:
            raise ConfigurationError(f"the quota {quota_mib!r} is not valid. Set a number of MiB above 0")
        self._public_cards, self._chat_header, self._quota_mib = public_cards, chat_header, quota_mib
        self._tls_cert, self._tls_key = tls_cert, tls_key

    @lifespan
    async def _serve(self, ctx: Context) -> AsyncIterator[None]:
        registry = ClientRegistry(ctx, self._agents, self._clients, self._quota_mib)
        await registry.load()
        async with AsyncExitStack() as stack:
            frontend = await self._open_frontend(ctx, registry, stack)
            routes = [route for each in PROTOCOLS for route in await stack.enter_async_context(each(frontend))]
            app = web_app(
                [*routes, metadata_route(frontend)],
                host=self._host,
                public_url=self._public_urls,
                allow_origins=self._origins,
                middleware=[Middleware(Admission, frontend, self._public_cards)],
            )
            app.add_exception_handler(AgentBusError, _render_failure)
            app.router.default = error_response(404, UNKNOWN_PATH)
            self._drain = frontend.drain
            self._server = server = WebServer(
                Entrance(app, frontend, self._public_urls),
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
            self._drain.interrupt()
            await self._drain.wait(ERRORS_S)

    @on_stop
    async def _finish_requests(self, ctx: Context) -> None:
        self._server.stop_listening()
        drain_s = cast("AgentHost", host_of(ctx))._node.drain_s  # pyright: ignore[reportPrivateUsage]
        await self._drain.wait(drain_s - MARGIN_S)

    async def _open_frontend(self, ctx: Context, registry: ClientRegistry, stack: AsyncExitStack) -> Frontend:
        store, drain = GatewayStore(ctx), Drain()
        quotas = await stack.enter_async_context(aclosing(Quotas(ctx, store)))
        return Frontend(
            ctx=ctx,
            catalog=await stack.enter_async_context(aclosing(Catalog(ctx))),
            clients=registry,
            store=store,
            quotas=quotas,
            drain=drain,
            calls=CallFactory(drain, quotas),
            chat_header=self._chat_header,
            needs_key=self._clients is not None,
        )


def served_names(agents: Sequence[str]) -> tuple[str, ...]:
    served = tuple(dict.fromkeys(check_name(agent, "agent") for agent in names(agents)))
    if not served:
        raise ConfigurationError('a gateway needs the names of the agents to serve, as in Gateway(["assistant"])')
    return served


async def _render_failure(request: Request, error: Exception) -> Response:
    assert isinstance(error, AgentBusError)
    return Ending(error).http_response()

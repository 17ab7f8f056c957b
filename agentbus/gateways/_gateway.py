"""`Gateway`, the agent that serves other agents over HTTP."""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing
from math import inf
from pathlib import Path

from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute

from .._concurrency._tasks import background
from .._lowlevel import Handling
from .._support._subjects import check_name
from .._support._validation import count, names
from .._web import WebServer, checked_origin, checked_public_url, error_response, is_loopback, web_app
from ..agents._agent import Agent
from ..agents._decorators import lifespan, on_stop
from ..agents._handler_context import Context
from ..errors import AgentBusError, ConfigurationError
from ._a2a_server import a2a_routes
from ._admission import Admission, Entrance, metadata_route
from ._calls import CallFactory
from ._catalog import Catalog
from ._clients import ClientRegistry
from ._clients_file import parse_clients, read_text
from ._draining import Drain
from ._endings import Ending
from ._frontend import Frontend
from ._mcp_http import mcp_routes
from ._openai_chat import chat_routes
from ._openai_responses import responses_routes
from ._plain_http import http_routes
from ._quota import Quotas
from ._store import GatewayStore

CHAT_HEADER = "X-Chat-Id"
MARGIN_S = 0.05
"""A stop hook is cancelled after `drain_s`, so we end the draining this much earlier."""
ERRORS_S = 2.0
"""Seconds that interrupted requests have to store and send their errors."""
UNKNOWN_PATH = (
    "the gateway does not have this path. Use /mcp, /a2a/NAME, /v1/chat/completions, /v1/responses, /v1/models, "
    "/agents/NAME/BEHAVIOR, /agents/NAME/BEHAVIOR/turns/ID, /openapi.json or /healthz"
)

PROTOCOLS: list[Callable[[Frontend], AbstractAsyncContextManager[Sequence[BaseRoute]]]] = [
    mcp_routes,
    chat_routes,
    responses_routes,
    http_routes,
    a2a_routes,
]


class Gateway(Agent):
    """Serves agents to the clients of MCP, A2A, OpenAI's chat API and plain HTTP.

    The paths are ``/mcp`` for MCP, ``/a2a/NAME`` for A2A, ``/v1`` for OpenAI's APIs, and ``/agents/NAME/BEHAVIOR`` and
    ``/openapi.json`` for plain HTTP. See docs/guides/gateways.md, docs/guides/gateway-clients.md and
    docs/guides/gateway-proxy.md.

    The rules, limits and status codes of each protocol are in docs/gateway-protocols.md.

    At shutdown, open requests receive an error after the node's `drain_s`.

    Args:
        agents: The names of the agents to serve.
        port: The port, or 0 for any free port.
        host: The address to listen on. An address other than loopback needs `clients`.
        clients: The path of the clients file. Without this file, no API key is needed, and all requests are sent under
            the gateway's name. If the file becomes invalid, the gateway logs the error and keeps its previous settings,
            but deleted or commented-out keys still stop working. A client that has the same name as a running agent or
            node is refused, because the client would get the rights of that agent or node.
        public_url: The address that clients use, such as ``https://example.org/agents``, or several addresses. The
            proxy may keep or remove the path prefix. ``/openapi.json`` and agent cards contain the address that the
            client used.
        tls_cert: A PEM file with the certificate chain. If it is set, the gateway accepts only HTTPS.
        tls_key: A PEM file with the certificate's private key.
        allow_origin: The permitted CORS origins, which are also granted Private Network Access. ``"*"`` and ``null``
            admit any web page, and therefore require `clients`.
        public_cards: Whether A2A's agent cards can be read without a key.
        chat_header: The HTTP header that names a chat. The request field ``user`` is not used for this purpose, because
            some programs send the same value for all users.
        quota_mib: The default storage quota, normally 64 MiB. Without `clients`, all requests share a quota of 192 MiB
            by default, and durable requests do not count against that quota.

    Attributes:
        url: The address, once the gateway listens.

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

    def __agentbus_senders__(self) -> list[str]:
        """Return the clients' names, for which a node with a join token must enroll too."""
        return [each.name for each in parse_clients(read_text(self._clients), self._clients)] if self._clients else []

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
            failed = Handling(ctx).host.task_failed
            await stack.enter_async_context(background(registry.follow(), f"{ctx.me}: clients file", on_failure=failed))
            try:
                yield
            finally:
                self._drain.interrupt()
            await self._drain.wait(ERRORS_S)

    @on_stop
    async def _finish_requests(self, ctx: Context) -> None:
        self._server.stop_listening()
        await self._drain.wait(Handling(ctx).drain_s - MARGIN_S)

    async def _open_frontend(self, ctx: Context, registry: ClientRegistry, stack: AsyncExitStack) -> Frontend:
        store, drain = GatewayStore(ctx), Drain()
        quotas = await stack.enter_async_context(aclosing(Quotas(ctx, store)))
        return Frontend(
            ctx=ctx,
            catalog=await stack.enter_async_context(aclosing(Catalog(ctx))),
            clients=registry,
            store=store,
            quotas=quotas,
            drain=await stack.enter_async_context(aclosing(drain)),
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

"""`Monitor`, the HTTP server for a node's metrics and health checks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from importlib.util import find_spec

from .._validation import shown
from ..errors import ConfigurationError
from ..runtime._node_state import NodeExtension

if any(find_spec(package) is None for package in ("prometheus_client", "starlette", "uvicorn")):
    raise ConfigurationError("Monitor needs more packages. Run: pip install 'agentbus-network[monitoring]'")

from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4, REGISTRY, generate_latest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from .._web import WebServer, is_loopback, web_app
from ..runtime._agent_runner import AgentRunner
from ..runtime._node import Node
from ._prometheus import NodeCollector

MAX_CONNECTIONS = 256

RouteHandler = Callable[[Request], Awaitable[Response]]


async def _alive(_: Request) -> Response:
    return PlainTextResponse("ok\n")


def monitor_server(
    host: str, port: int, metrics: RouteHandler, readiness: RouteHandler, health: RouteHandler = _alive
) -> WebServer:
    """Creates the server for the three routes."""
    routes = [Route("/metrics", metrics), Route("/healthz", health), Route("/readyz", readiness)]
    # On loopback, the check of `Host` keeps web pages out. On other addresses, scrapers use any name of the host.
    app = web_app(routes, host=host) if is_loopback(host) else Starlette(routes=routes)
    return WebServer(app, name="the monitor", host=host, port=port, max_connections=MAX_CONNECTIONS)


class Monitor(NodeExtension):
    """Serves ``/metrics``, ``/healthz`` and ``/readyz`` for the node that hosts it.

    The routes need no authentication token.

    Pass the monitor to `run` or `Node` as you would pass an agent. Its HTTP server starts before the node connects, and
    runs until the node has stopped. The monitor sends no messages, so it has no name in the realm. When you enroll the
    node's identity, you therefore do not need to list the monitor among the node's agents.

    Args:
        port: The port to listen on, or 0 for any free port.
        host: The local address to listen on. Use ``0.0.0.0`` in a container.

    Attributes:
        url: The address of the server, once it listens.

    Raises:
        ConfigurationError: An argument is invalid. If the address is already in use, the error is raised later, when
            the node starts.
    """

    def __init__(self, port: int = 9464, *, host: str = "127.0.0.1") -> None:
        if type(port) is not int or not 0 <= port < 1 << 16:
            raise ConfigurationError(f"Monitor: port={shown(port)} is invalid. Use 1 to 65535, or 0 for any free port")
        if type(host) is not str or not host:
            raise ConfigurationError(f"Monitor: host={shown(host)} is invalid. Use an address such as '0.0.0.0'")
        self.url = ""
        self._host, self._port = host, port
        self._server: WebServer | None = None

    async def attach(self, node: Node) -> None:
        """Starts the server. The node calls this."""
        if self._server is not None:
            raise ConfigurationError("this Monitor serves a node already. Create a Monitor for each node")
        self._node, self._collector = node, NodeCollector(node)
        server = monitor_server(self._host, self._port, self._metrics, self._readiness)
        await server.start()
        self._server, self.url = server, server.url
        for cell in node.cells.values():
            self.agent_running(cell)
        node.log.info("monitor listening", metrics=f"{self.url}/metrics")

    async def detach(self) -> None:
        """Stops the server. The node calls this."""
        server, self._server = self._server, None
        if server is not None:
            await server.stop()

    def agent_running(self, cell: AgentRunner) -> None:
        """Starts timing an agent's handlers. The node calls this."""
        self._collector.time_handlers(cell)

    def agent_removed(self, cell: AgentRunner) -> None:
        """Keeps the counters of a removed agent in the totals for the agent's class. The node calls this."""
        self._collector.retire(cell)

    async def _metrics(self, _: Request) -> Response:
        # The default registry has the metrics of the process, and those that the program has defined.
        body = generate_latest(self._collector) + generate_latest(REGISTRY)
        return Response(body, media_type=CONTENT_TYPE_PLAIN_0_0_4)

    async def _readiness(self, _: Request) -> Response:
        reason = self._node.not_ready
        return PlainTextResponse(f"{reason or 'ok'}\n", 503 if reason else 200)

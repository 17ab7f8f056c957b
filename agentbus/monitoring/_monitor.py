"""`Monitor`, the HTTP server for a node's metrics and health checks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from importlib.util import find_spec

from .._lowlevel import NodeExtension
from .._support._validation import shown
from ..errors import ConfigurationError

if any(find_spec(package) is None for package in ("prometheus_client", "starlette", "uvicorn")):
    raise ConfigurationError('Monitor needs more packages. Run: pip install "agentbus-network[monitoring]"')

from prometheus_client import CONTENT_TYPE_PLAIN_0_0_4, REGISTRY, generate_latest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from .._lowlevel.telemetry import AgentRunner
from .._web import WebServer, is_loopback, web_app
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

    Its server runs from before the node connects until the node has stopped. It sends no messages, so it needs no name
    in the node's enrolment. See docs/guides/monitoring.md.

    ``/readyz`` returns 503 while the node starts or stops, while the broker is unreachable or refuses the node, and if
    the node's identity has expired or its clock is wrong. It also fails while a `Voter` catches up, while an agent's
    restarts fail during an outage, and after a standby could not start its singleton.

    The metrics have the prefix ``agentbus_``, and the labels ``agent`` and ``agent_class``:

    | metric | further labels |
    |---|---|
    | ``messages_total`` | ``behavior``; ``outcome``: handled, failed, refused, expired, dropped or malformed |
    | ``received_messages_total``, ``limited_messages_total``, ``busy_seconds_total`` | ``behavior`` |
    | ``dead_letters_total``, ``lost_events_total`` | ``behavior`` |
    | ``handler_duration_seconds``, a histogram from 0.5 ms to 5 minutes | ``behavior`` |
    | ``agents`` | ``state`` |
    | ``queued_messages``, ``restarts_total``, ``skipped_repetitions_total`` | none |
    | ``durable_waiting_events``, ``durable_retrying_events`` | ``durable`` |
    | ``limit_waiting_calls``, ``limit_running_calls``, ``limit_started_calls_total`` | ``limit`` |
    | ``limit_paused_copies`` | ``limit`` |
    | ``entity_partitions``, ``entity_waiting_events``, ``entity_retrying_keys``, ``entity_commits_total`` | none |
    | ``entity_overdue_reminders``, ``entity_missing_types``, ``entity_bucket_full`` | none |
    | ``tool_calls_total``, ``tool_failures_total``, ``tool_seconds_total`` | ``tool`` |
    | ``model_calls_total``, ``model_failures_total``, ``model_seconds_total``, ``model_cents_total`` | ``model`` |
    | ``model_tokens_total`` | ``model``; ``direction``: input or output |

    ``agentbus_node_calls_total`` counts the requests and jobs that the node has sent, by ``target``, ``type`` and
    ``outcome``. The outcome is ``success``, ``cancelled`` or the name of an error. The target is empty for a job and
    for a request without ``to``. After 1,000 pairs of target and type, further targets are counted as ``*``.
    ``agentbus_node_problem`` is 1 for each problem that the node has found. Its ``kind`` is ``calls``, ``stuck``,
    ``blocked`` or ``clock``, and its ``subject`` is the type of the calls or the name of the behavior.

    Metrics that start with ``agentbus_node_`` describe the node: ``connected``, ``ready``, ``open_calls``, and counters
    of sent frames, received frames and lost messages. ``/metrics`` also serves the default registry of
    ``prometheus_client``, with the process's CPU time and memory and your own metrics. No label holds a message id, a
    session or a node's name, so distinguish nodes by Prometheus's label ``instance``. A node with more than 200 agents
    sums them by class, with ``agent="*"``.

    `Node.statistics` has the same counters, in the mappings ``behaviors``, ``tools``, ``models`` and ``durables`` of
    each agent. They are counted as follows:

    * A durable turn is counted once, when it ends. A cancelled turn is ``expired``, like a request whose caller has
      left.
    * Live events that arrive in one frame each get the mean of their durations. The histogram omits ``@every`` methods.
    * A tool's failures include timeouts and invalid arguments, and its time excludes the wait for an approval. A call
      counts at the agent that has the tool, or as the caller's failure if that agent does not answer.
    * A model's calls count at the agent that hosts it, and its cents only with ``Model(price=...)``. The tokens of an
      answer that is interrupted before the server has reported them are not counted.
    * Beyond 256 tools or 256 models of an agent, further ones are counted as ``(other)``.
    * Waiting events have not been fetched yet, and retrying events have failed. Both counts are at most 5 s old, and
      keep their values while the broker is unreachable. Until an event's first retry, only the node on which it failed
      counts it.

    With ``agentbus run --workers`` or ``--heal``, the parent serves the routes for all workers. Each series then has
    the label ``worker``, so use ``sum without (worker) (...)`` for totals. ``agentbus_worker_up`` is 0 for a worker
    that does not answer within 3 s, and ``agentbus_worker_restarts_total`` counts restarts. ``/readyz`` fails until
    every worker has started once, and then succeeds while any worker is ready. ``/healthz`` returns 503 if no worker
    answers within 3 s, and none is starting or waiting for its restart.

    Args:
        port: The port, or 0 for any free port.
        host: The local address, or ``0.0.0.0`` in a container.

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
        cell.time_handlers()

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

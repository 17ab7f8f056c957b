"""Let outside clients call agents over MCP, A2A, the OpenAI chat API and plain HTTP, until SIGTERM or Ctrl-C.

The URL paths are /mcp for MCP, /a2a/AGENT for A2A, /v1 for the chat API, /agents/AGENT/BEHAVIOR and /openapi.json
for plain HTTP, and /healthz for load balancers. Start the agents separately, before or after the gateway.

--new-client shows the API key only once. The client may use each AGENT that you give, or all agents if you give none.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from pathlib import Path

from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._environment_credentials import uses_environment
from agentbus.runtime._node import DRAIN_S
from agentbus.runtime._run_entry_point import host, on_best_loop

from .._broker_connection import CommandNode
from .._common_options import add_link, port, seconds, tell
from .._error_output import UsageError
from .._output import line, note, record
from ._run import LEVELS


def configure(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("agents", nargs="*", metavar="AGENT", help="the names of the agents to serve")
    add("--port", type=port, default=8000, help="the port, or 0 for any free port (default: 8000)")
    add(
        "--host",
        default="127.0.0.1",
        help="the address to listen on; an address other than loopback needs --clients (default: 127.0.0.1)",
    )
    add(
        "--clients",
        type=Path,
        metavar="FILE",
        help="the list of permitted clients; without it, no API key is needed",
    )
    add("--new-client", metavar="NAME", help="add a client to the --clients file, print its API key, and exit")
    add(
        "--public-url",
        action="append",
        metavar="URL",
        help="the URL that clients use, if they connect through a proxy or a different host name; may be repeated",
    )
    add(
        "--allow-origin",
        action="append",
        default=[],
        metavar="ORIGIN",
        help="let web pages of this origin call the gateway (CORS); may be repeated; '*' needs --clients",
    )
    add("--public-cards", action="store_true", help="serve A2A agent cards without an API key")
    add(
        "--chat-header",
        default="X-Chat-Id",
        metavar="NAME",
        help="the HTTP header that holds a chat's name (default: X-Chat-Id)",
    )
    add(
        "--quota-mib",
        type=float,
        metavar="MIB",
        help="storage quota for each client's tasks, sessions and images (default: 64, or 192 without --clients)",
    )
    add(
        "--drain",
        type=seconds,
        default=DRAIN_S,
        metavar="TIME",
        help=f"how long open requests may continue after a stop signal (default: {DRAIN_S:g} s)",
    )
    add("--tls-cert", metavar="FILE", help="serve HTTPS with this PEM certificate chain")
    add("--tls-key", metavar="FILE", help="the private key of the certificate")
    add(
        "--name",
        default="gateway",
        help="the gateway's own name as an agent; replicas of one gateway use the same name (default: gateway)",
    )
    add("--log-level", choices=LEVELS, default="warning", help="minimum log level (default: warning)")
    add_link(parser)


def execute(arguments: Namespace) -> int:
    if arguments.new_client is not None:
        _new_client(arguments)
    elif arguments.agents:
        configure_logs(arguments.log_level, json=arguments.json or None)
        on_best_loop(_serve(arguments))
    else:
        raise UsageError("no agent was named. Name the agents to serve, as in: agentbus gateway assistant")
    return 0


def _new_client(arguments: Namespace) -> None:
    if arguments.clients is None:
        raise UsageError("--new-client needs the file to write to. Add --clients clients.toml")
    from agentbus.gateways._clients_file import add_client

    if arguments.new_client in (arguments.name, *arguments.agents):
        raise UsageError(f"{arguments.new_client!r} is the name of an agent. Give the client another name")
    key = add_client(arguments.clients, arguments.new_client, arguments.agents)
    if arguments.json:
        record({"client": arguments.new_client, "key": key})
    else:
        line(key)
        note(f"this key is shown only once; {arguments.clients} stores its hash")


async def _serve(arguments: Namespace) -> None:
    from agentbus.gateways import Gateway

    options = ("port", "host", "clients", "public_url", "tls_cert", "tls_key")
    options += ("allow_origin", "public_cards", "chat_header", "quota_mib")
    gateway = Gateway(arguments.agents, **{name: getattr(arguments, name) for name in options})
    agents = {arguments.name: gateway}
    realm = None if uses_environment(arguments.url) and "--realm" not in arguments.link else arguments.realm
    node = CommandNode(arguments.url, realm=realm, identity=arguments.identity, agents=agents, drain_s=arguments.drain)
    await host(node, lambda: tell(arguments, {"url": gateway.url, "agents": arguments.agents}))

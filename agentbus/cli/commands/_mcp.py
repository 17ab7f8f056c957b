"""Serve agents as an MCP server on standard input and output, for desktop programs that are MCP clients.

Each tool becomes an MCP tool, and each agent that handles `Ask` becomes the tool ask_AGENT.

Start the agents separately, before or after this command. The command exits when its standard input is closed.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._run_entry_point import host, on_best_loop

from .._broker_connection import CommandNode
from .._common_options import add_link
from ._run import LEVELS


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("agents", nargs="+", metavar="AGENT", help="the names of the agents to serve")
    parser.add_argument(
        "--name",
        default="mcp",
        help="the sender name of the requests (default: mcp)",
    )
    parser.add_argument("--log-level", choices=LEVELS, default="warning", help="minimum log level (default: warning)")
    add_link(parser)


def execute(arguments: Namespace) -> int:
    configure_logs(arguments.log_level, json=arguments.json or None)
    on_best_loop(_serve(arguments))
    return 0


async def _serve(arguments: Namespace) -> None:
    from agentbus.gateways._mcp_stdio import StdioGateway

    agents = {arguments.name: StdioGateway(arguments.agents)}
    await host(CommandNode(arguments.url, realm=arguments.realm, identity=arguments.identity, agents=agents))

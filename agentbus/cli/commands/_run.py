"""Host agents until SIGTERM or Ctrl-C; then drain, and end.

An agent is MODULE:AGENT, a subclass of Agent or an instance in a Python module; the working folder is looked through,
too. Constructor arguments come by --set: a JSON value, or a text where it is no JSON. KEY=VALUE is for every agent that
takes KEY, NAME.KEY=VALUE for the agent of that name.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from typing import TYPE_CHECKING

from .._common_options import add_link, seconds

if TYPE_CHECKING:
    from collections.abc import Mapping

    from agentbus.agents._agent import Agent

LEVELS = ("debug", "info", "warning", "error", "critical")
FORMATS = {"auto": None, "json": True, "console": False}
DRAIN_S = 5.0
"""The default of `Node`, which is not imported for the help."""


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.add_argument("agents", nargs="+", metavar="[NAME=]MODULE:AGENT", help="the agents to host")
    parser.add_argument(
        "--name", action="append", default=[], help="of the agent; repeatable, for the agents without NAME= in order"
    )
    parser.add_argument(
        "--set", action="append", default=[], metavar="[NAME.]KEY=VALUE", help="a constructor argument; repeatable"
    )
    add_link(parser)
    parser.add_argument("--node-name", metavar="NAME", help="of this node (default: made up)")
    parser.add_argument(
        "--drain",
        type=seconds,
        default=DRAIN_S,
        metavar="TIME",
        help=f"seconds for which running handlers may go on after a stop (default: {DRAIN_S:g})",
    )
    parser.add_argument("--log-level", choices=LEVELS, default="info", help="what to log, and worse (default: info)")
    parser.add_argument(
        "--log-format", choices=FORMATS, default="auto", help="auto: coloured on a terminal, else JSON lines"
    )


def execute(arguments: Namespace) -> int:
    """Makes the agents and hosts them."""
    from agentbus.observability import _log_setup as logs
    from agentbus.runtime._run import on_best_loop

    from .._run._agent_specs import make_agents

    form = FORMATS[arguments.log_format]
    logs.configure(arguments.log_level, json=True if form is None and arguments.json else form)
    agents = make_agents(arguments.agents, arguments.name, arguments.set)
    on_best_loop(_host(arguments, agents))
    return 0


async def _host(arguments: Namespace, agents: Mapping[str, Agent]) -> None:
    from agentbus.runtime._node import Node
    from agentbus.runtime._run import host

    from .._output import record

    node = Node(
        arguments.url,
        realm=arguments.realm,
        name=arguments.node_name,
        identity=arguments.identity,
        agents=agents,
        drain_s=arguments.drain,
    )

    def started() -> None:
        if arguments.json:
            record({"node": node.name, "realm": node.subjects.realm, "agents": list(node.cells)})

    await host(node, started)

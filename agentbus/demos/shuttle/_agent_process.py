"""Run one agent in a child process: ``python -m agentbus.demos.shuttle._agent_process ROLE NAME ...``."""

from __future__ import annotations

import argparse
import json
import os

from agentbus import Agent, Node, StreamLimits
from agentbus.observability._log_setup import configure
from agentbus.runtime._run_entry_point import on_best_loop

from ._alarm_agent import AlarmDesk
from ._detector_agent import Detector
from ._feeder_agent import Feeder

ROLES: dict[str, type[Agent]] = {"feeder": Feeder, "detector": Detector, "alarm-desk": AlarmDesk}
LIMITS = StreamLimits(max_age_s=3600.0)
DRAIN_S = 1.0
"""Seconds that a handler may continue during shutdown.

It is short, because the feeder's replay would outlast Ctrl-C.
"""


def node_of(arguments: argparse.Namespace, agents: dict[str, Agent]) -> Node:
    """Create the node, with an identity if one is given."""
    if arguments.identity:
        from agentbus.security import Identity

        return Node(identity=Identity.load(arguments.identity), agents=agents, drain_s=DRAIN_S)
    name = f"{arguments.name}-{os.getpid()}"
    return Node(arguments.url, realm=arguments.realm, name=name, agents=agents, durable=LIMITS, drain_s=DRAIN_S)


async def host(node: Node) -> None:
    """Runs the node until SIGTERM."""
    async with node:
        await node.run()


def main() -> None:
    """Parse the arguments, and run the agent."""
    parser = argparse.ArgumentParser(prog="python -m agentbus.demos.shuttle._agent_process", description=__doc__)
    parser.add_argument("role", choices=ROLES)
    parser.add_argument("name")
    parser.add_argument("--url")
    parser.add_argument("--realm", default="default")
    parser.add_argument("--identity", help="identity file, instead of --url and --realm")
    parser.add_argument("--options", type=json.loads, default={}, help="the agent's arguments, as JSON")
    arguments = parser.parse_args()
    configure("info", json=True)
    agent = ROLES[arguments.role](**arguments.options)
    on_best_loop(host(node_of(arguments, {arguments.name: agent})))


if __name__ == "__main__":
    main()

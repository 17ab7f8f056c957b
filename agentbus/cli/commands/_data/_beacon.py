"""``agentbus data beacon``, which serves GA4GH Beacon v2 for the owners of genomes."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.data._beacon import BEACON_ID, PORT, Beacon
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._run_entry_point import host, on_best_loop

from ..._broker_connection import CommandNode
from ..._common_options import Subcommand, add_link, port, seconds, tell


def _configure(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add("--to", action="append", required=True, metavar="OWNER,...", help="the owners to ask")
    add("--port", type=port, default=PORT, help=f"the port to listen on, or 0 for any free port (default: {PORT})")
    add("--host", default="127.0.0.1", help="the address to listen on; clients need no login (default: 127.0.0.1)")
    add(
        "--public-url",
        metavar="URL",
        help="the URL that clients use, if they connect through a proxy or a different host name",
    )
    add("--id", default=BEACON_ID, help=f"the ID that the beacon reports in its responses (default: {BEACON_ID})")
    add("--organization", metavar="NAME", help="the organization that /info reports (default: the value of --id)")
    add("--timeout", type=seconds, default=5.0, metavar="TIME", help="how long to wait for an owner (default: 5 s)")
    add(
        "--name",
        help="the beacon's name, which each owner must allow with --asker (default: the identity's name, otherwise "
        "beacon)",
    )
    add_link(parser)


def _execute(arguments: Namespace) -> int:
    configure_logs("warning", json=arguments.json or None)
    on_best_loop(_serve(arguments))
    return 0


async def _serve(arguments: Namespace) -> None:
    owners = [name.strip() for names in arguments.to for name in names.split(",") if name.strip()]
    beacon = Beacon(
        owners,
        host=arguments.host,
        port=arguments.port,
        beacon_id=arguments.id,
        organization=arguments.organization,
        public_url=arguments.public_url,
        timeout_s=arguments.timeout,
    )
    name = arguments.name or (arguments.identity.node if arguments.identity else "beacon")
    node = CommandNode(arguments.url, realm=arguments.realm, identity=arguments.identity, agents={name: beacon})
    await host(node, lambda: tell(arguments, {"url": beacon.url, "owners": owners}))


BEACON = Subcommand(
    "answer GA4GH Beacon v2 queries about the owners' genomes until SIGTERM or Ctrl-C", _configure, _execute
)

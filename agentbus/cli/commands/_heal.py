"""Show the steps of healing, or what healing would do about a fault.

log: the stored steps, oldest first, with fault, reason, witnesses and outcome. Equal steps of several nodes are one
line. dry-run: the actions that the running fleet would take now about a fault. Nothing is changed.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from .._common_options import add_link, seconds
from .._error_output import UsageError

TIMEOUT_S = 5.0


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.add_argument("what", choices=["log", "dry-run"], help="show the stored steps, or plan without acting")
    add_link(parser)
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"seconds to wait (default: {TIMEOUT_S:g})",
    )
    parser.add_argument("--follow", action="store_true", help="log: also show new steps, until Ctrl-C")
    parser.add_argument("--fault", metavar="KIND", help="dry-run: the kind of fault (default: all known kinds)")
    parser.add_argument(
        "--agent", default="", metavar="NAME", help="dry-run: the agent with the fault (default: the whole node)"
    )
    parser.add_argument(
        "--node", default="", metavar="NAME", help="dry-run: the node with the fault (default: the agent's node)"
    )


def execute(arguments: Namespace) -> int:
    """Asks, and prints."""
    import asyncio

    from .._heal._healing_log import dry_run, show_log

    if arguments.what == "log":
        if arguments.fault or arguments.agent or arguments.node:
            raise UsageError("--fault, --agent and --node go with dry-run: agentbus heal dry-run --fault lying")
        asyncio.run(show_log(arguments))
        return 0
    if arguments.follow:
        raise UsageError("--follow goes with log: agentbus heal log --follow")
    if not (arguments.agent or arguments.node):
        raise UsageError("dry-run of whose fault? Say --agent NAME or --node NAME, or both")
    asyncio.run(dry_run(arguments))
    return 0

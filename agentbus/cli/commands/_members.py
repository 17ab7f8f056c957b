"""Show the nodes of a realm, their agents, and whether they are alive, suspect, failed or left.

The table is that of one node, because two nodes may differ for a moment. Any node with a `Membership` answers;
--seen-by chooses one.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from .._common_options import add_link, seconds

TIMEOUT_S = 2.0


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_link(parser)
    parser.add_argument("--seen-by", metavar="NODE", help="the node to ask (default: any)")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"seconds to wait (default: {TIMEOUT_S:g})",
    )
    parser.add_argument("--watch", action="store_true", help="repeat until Ctrl-C")


def execute(arguments: Namespace) -> int:
    """Asks, and prints."""
    import asyncio

    from .._members._member_table import show

    asyncio.run(show(arguments))
    return 0

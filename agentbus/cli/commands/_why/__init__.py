"""Show why a message was sent: the tree of causes. Of a job: who bid or refused, who won, and why.

ID is the id of a message or of a job: what logs call message_id and job, `ctx.message_id`, a deal's `job`, and what the
note of an error says. The tree begins with the first message of the chain. Below each message are those that its
handler has sent. Without ID, the newest jobs are shown as their buyers saw them.

Each node keeps its last 16,384 requests, answers and durable events, and as many decisions of its agents, until it
ends. Of other messages only the id, the answers and what followed from them are shown.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace

from ..._common_options import add_link, count, seconds
from ._job_decisions import show_newest
from ._lookup import explain

TIMEOUT_S = 2.0
LIMIT = 1000


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_link(parser)
    parser.add_argument(
        "id", nargs="?", default="", metavar="ID", help="a message's or a job's id (default: the newest jobs)"
    )
    parser.add_argument("--tree", action="store_true", help="of a job, show the tree of causes, too")
    parser.add_argument(
        "--limit", type=count, default=LIMIT, metavar="N", help=f"messages in the tree (default: {LIMIT:,})"
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"seconds to wait for the first node to answer (default: {TIMEOUT_S:g})",
    )


def execute(arguments: Namespace) -> int:
    """Asks, and prints."""

    if arguments.id:
        asyncio.run(explain(arguments))
    else:
        asyncio.run(show_newest(arguments))
    return 0

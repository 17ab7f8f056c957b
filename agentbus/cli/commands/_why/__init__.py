"""Trace the causes of a message, or show how a job was awarded.

ID is in `ctx.message_id` or `deal.job`, in the log field `message_id` or `job`, and after 'to see why' in the traceback
of a failed request or job.

For a message, the command prints its chain as a tree (see docs/guides/causes.md). For a job, it shows which agents bid
or refused, which agent won, and why.

Until it stops, each node remembers its last 16,384 messages and 16,384 bidding decisions. For a message without a
record, the tree shows only its ID, its replies and its effects.

The column ANSWER shows how a request ended. '3 parts' is a streaming reply with three chunks. 'the requester had
stopped waiting' (agentbus.wire.v1.Left in JSON) means that the caller stopped reading, was cancelled or timed out.
'none known' means that no running node has a record of a reply. The request may be undelivered or still running, or its
record may be gone. Replies from or to other NATS clients are not recorded.

The duration in ANSWER depends on the clocks of two nodes, and is omitted if it is negative.

The path from the first message to ID is always shown. Up to --limit, the command adds the messages that ID caused, and
then those nearest to the start. With --json, it prints one object for each message, with IDs, subjects and all known
replies. The key 'known' is false if no node has a record of the message. The command collects replies until they pause
for 0.3 s.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus._concurrency._interrupts import run_async

from ..._common_options import add_link, count, seconds
from ._id_lookup import explain
from ._job_decisions import show_newest

TIMEOUT_S = 2.0
LIMIT = 1000


def configure(parser: ArgumentParser) -> None:
    add_link(parser)
    parser.add_argument(
        "id", nargs="?", default="", metavar="ID", help="the ID of a message or a job (default: list the newest jobs)"
    )
    parser.add_argument("--tree", action="store_true", help="for a job, also show the tree of causes")
    parser.add_argument(
        "--limit",
        type=count,
        default=LIMIT,
        metavar="N",
        help=f"the maximum number of messages in the tree (default: {LIMIT:,})",
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for the first node to reply (default: {TIMEOUT_S:g} s)",
    )


def execute(arguments: Namespace) -> int:

    if arguments.id:
        run_async(explain(arguments))
    else:
        run_async(show_newest(arguments))
    return 0

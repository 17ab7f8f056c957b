"""Trace the causes of a message, or show how a job was awarded.

ID is the ID of a message or a job. A message's ID is in `ctx.message_id` and in the log field `message_id`. A job's
ID is in `deal.job` and in the log field `job`. The traceback of a failed request or job also shows the ID, in a line
that starts with 'to see why'. Without ID, the command lists the newest jobs and their outcomes.

For a message, the command prints a tree that starts with the first message of the chain. Below each message are the
messages that its handler sent. For a job, it shows which agents bid or refused, which agent won, and why.

Each node keeps a record of its last 16,384 messages (requests, replies and durable events) and its last 16,384 bidding
decisions. These records are lost when the node stops. If no node has a record of a message, the tree shows only the
message's ID, its replies and the messages that it caused.

The column ANSWER shows how a request ended. '3 parts' is a streaming reply with three chunks. 'the requester had
stopped waiting' means that the caller stopped reading, was cancelled or timed out. 'none known' means that no running
node has a record of a reply. Perhaps no agent received the request, or the agent is still working, has stopped, has
discarded its record, or does not use agentbus. Replies from or to other NATS clients are not recorded.

The duration in ANSWER compares the clocks of two nodes, so it is inaccurate if they differ. It is omitted if the reply
appears to be older than the request.

The path from the first message to ID is always shown. Up to --limit, the command adds the messages that ID caused, and
then those nearest to the start. With --json, it prints one object for each message, with IDs, subjects and all known
replies. The key 'known' is false if no node has a record of the message. After the first node has replied, the command
collects replies until none has arrived for 0.3 s.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace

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
        asyncio.run(explain(arguments))
    else:
        asyncio.run(show_newest(arguments))
    return 0

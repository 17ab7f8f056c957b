"""List the calls that need human approval, and approve or reject them.

'ls' lists the waiting calls of the whole realm, most urgent first. With an ID, it shows that call and its complete
request. The list never truncates a request, but shows only the type and size of a request above 2 KiB. If the command
does not know the message type, it shows field numbers instead of names.

In the column ASKED BY, 'assistant for anna' means that the agent assistant made the call, in a chain of messages that
anna started. --json adds that chain (causes), and the people who have already approved.

'yes' approves a call, and 'no' rejects it. Both subcommands show the call, sign a decision that is valid for exactly
this request, and send the decision to the node where the call waits.

Give the signing key with --key FILE or in the environment variable AGENTBUS_SEED. In a realm with identities, also give
the key's enrolment (its signed certificate) with --enrolment FILE. If you give no key, the command signs with the key
of --identity.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace

from ..._common_options import add_link, add_types, seconds
from ..._error_output import UsageError

TIMEOUT_S = 2.0


def configure(parser: ArgumentParser) -> None:
    parser.add_argument(
        "what", choices=["ls", "yes", "no"], help="list the waiting calls, approve a call, or reject a call"
    )
    parser.add_argument("id", nargs="?", default="", metavar="ID", help="the ID of the call, as shown by ls")
    parser.add_argument(
        "--reason", default="", metavar="TEXT", help="with yes or no: a reason to include in the signed decision"
    )
    parser.add_argument(
        "--key", metavar="FILE", help="with yes or no: the file with the signing key; its mode must be 0600"
    )
    parser.add_argument(
        "--enrolment", metavar="FILE", help="with yes or no: the file with the enrolment of the signing key"
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for replies (default: {TIMEOUT_S:g} s)",
    )
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:

    if arguments.what == "ls" and (arguments.reason or arguments.key or arguments.enrolment):
        raise UsageError("--reason, --key and --enrolment go with yes and no: agentbus approve yes ID")
    if arguments.what != "ls" and not arguments.id:
        raise UsageError(f"{arguments.what} needs the ID of a call. agentbus approve ls shows the IDs")
    from ._list_and_answer import answer, show

    asyncio.run(show(arguments) if arguments.what == "ls" else answer(arguments))
    return 0

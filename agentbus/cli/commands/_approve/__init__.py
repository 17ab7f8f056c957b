"""List the calls that need human approval, and approve or reject them.

'ls' lists the realm's waiting calls, most urgent first. For a request above 2 KiB, it shows only the type and size,
unless you give its ID. Fields of unknown types are shown by number.

In the column ASKED BY, 'assistant for anna' means that assistant made the call in a chain that anna started. --json
adds that chain (causes), and the people who have already approved.

'yes' and 'no' show the call, and send its node a signed decision that is valid for exactly this request.

The signing key comes from --key or AGENTBUS_SEED, or else from --identity. With identities, a separate key needs
--enrolment.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus._concurrency._interrupts import run_async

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

    run_async(show(arguments) if arguments.what == "ls" else answer(arguments))
    return 0

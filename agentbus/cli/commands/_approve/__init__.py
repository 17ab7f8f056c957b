"""Show the calls that wait for a person's approval, and say yes or no to one.

ls: lists the waiting calls of the whole realm, those with the least time left first; with an ID, shows that call with
its whole request. yes, no: shows the call, signs an answer to exactly this request, and sends it to the node where the
call waits. The key is in --key FILE, or in the environment variable AGENTBUS_SEED. In a realm of identities, also give
the enrolment.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace

from ..._common_options import add_link, add_types, seconds
from ..._error_output import UsageError

TIMEOUT_S = 2.0


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.add_argument("what", choices=["ls", "yes", "no"], help="list the waiting calls, or answer one")
    parser.add_argument("id", nargs="?", default="", metavar="ID", help="the call's ID, from ls")
    parser.add_argument("--reason", default="", metavar="TEXT", help="yes, no: the reason, which is signed, too")
    parser.add_argument("--key", metavar="FILE", help="yes, no: the file with the signing key, of mode 0600")
    parser.add_argument("--enrolment", metavar="FILE", help="yes, no: the file with the key's signed enrolment")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"seconds to wait (default: {TIMEOUT_S:g})",
    )
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:
    """Asks, or answers, and prints."""

    if arguments.what == "ls" and (arguments.reason or arguments.key or arguments.enrolment):
        raise UsageError("--reason, --key and --enrolment go with yes and no: agentbus approve yes ID")
    if arguments.what != "ls" and not arguments.id:
        raise UsageError(f"{arguments.what} to which call? agentbus approve ls shows their IDs")
    from ._approvals import answer, show

    asyncio.run(show(arguments) if arguments.what == "ls" else answer(arguments))
    return 0

"""Show durable events that were given up, and give them back.

ls: the dead letters, oldest first, each with its reason. show: one of them with its message. retry: give events back
to the durable name that gave them up, and to no other, once its handler is mended. drop: delete dead letters for good.
In a realm of identities all of this needs the role operator.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from .._common_options import add_link, add_types, count
from .._error_output import UsageError


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.add_argument("what", choices=["ls", "show", "retry", "drop"], help="what to do")
    parser.add_argument("numbers", nargs="*", type=count, metavar="N", help="the letters, by their numbers in ls")
    parser.add_argument("--all", action="store_true", help="retry, drop: every letter there is now")
    parser.add_argument(
        "--durable", default="", metavar="NAME", help="retry: who gets events whose letters do not say it (older ones)"
    )
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:
    """Asks, and prints."""
    import asyncio

    from .._dead import _dead_letters as dead_letters

    what, numbers = arguments.what, arguments.numbers
    if what == "ls" and numbers:
        raise UsageError(f"ls takes no numbers: agentbus dead show {numbers[0]}")
    if what == "show" and len(numbers) != 1:
        raise UsageError("show which letter? agentbus dead show N, with a number that agentbus dead ls shows")
    if what in ("retry", "drop") and bool(numbers) == arguments.all:
        raise UsageError(f"{what} which letters? agentbus dead {what} N..., or agentbus dead {what} --all")
    if arguments.all and what not in ("retry", "drop"):
        raise UsageError("--all goes with retry and drop")
    if arguments.durable and what != "retry":
        raise UsageError("--durable goes with retry: agentbus dead retry N --durable NAME")
    asyncio.run(getattr(dead_letters, what)(arguments))
    return 0

"""List the saved runs of federated learning, and give up a run.

ls lists the last run of each federation, with its settings and the epsilon that it has spent. drop gives up a run, so
that the next coordinator starts from its own weights. The learners need no change. A run cannot be dropped while its
coordinator is at work.
"""

from __future__ import annotations

from argparse import ArgumentParser, ArgumentTypeError, Namespace

from .._common_options import add_link
from .._subcommands import Act, add_acts


def configure(parser: ArgumentParser) -> None:
    """Add the subcommands."""
    add_acts(parser, ACTS)


def execute(arguments: Namespace) -> int:
    """Run the chosen subcommand."""
    return ACTS[arguments.act].execute(arguments)


def _probability(text: str) -> float:
    try:
        if 0 < (value := float(text)) < 1:
            return value
    except ValueError:
        pass
    raise ArgumentTypeError(f"{text!r} is not a probability. Use a number above 0 and below 1, such as 1e-5.")


def _configure_ls(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--delta", type=_probability, default=1e-5, metavar="P", help="the delta of the epsilon (default: 1e-5)"
    )
    add_link(parser)


def _configure_drop(parser: ArgumentParser) -> None:
    parser.add_argument("name", metavar="NAME", help="the name of the federation")
    _configure_ls(parser)


def _ls(arguments: Namespace) -> int:
    import asyncio

    from .._learning import ls

    asyncio.run(ls(arguments))
    return 0


def _drop(arguments: Namespace) -> int:
    import asyncio

    from .._learning import drop

    asyncio.run(drop(arguments))
    return 0


ACTS = {
    "ls": Act(summary="list the saved runs", configure=_configure_ls, execute=_ls),
    "drop": Act(summary="give up a saved run, and report its epsilon", configure=_configure_drop, execute=_drop),
}

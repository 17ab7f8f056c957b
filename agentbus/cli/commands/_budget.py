"""Show what was spent of the budgets for language models, and free what killed processes have reserved.

ls: what each agent, team, session and turn has spent, and which nodes have reserved how much for their calls. free:
give back what ended processes had reserved of a budget; what their last calls have cost is not counted then. In a realm
of identities, free needs a node that is enrolled for the owner's name.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from .._common_options import add_link
from .._subcommands import Act, add_acts


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_acts(parser, ACTS)


def execute(arguments: Namespace) -> int:
    """Runs the act."""
    return ACTS[arguments.act].execute(arguments)


def _ls_words(parser: ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", default="*", metavar="BUDGET", help="only budgets of this name")
    add_link(parser)


def _ls(arguments: Namespace) -> int:
    import asyncio

    from .._budget._accounts import ls

    asyncio.run(ls(arguments))
    return 0


def _free_words(parser: ArgumentParser) -> None:
    parser.add_argument("name", metavar="BUDGET", help="the budget's name")
    add_link(parser)


def _free(arguments: Namespace) -> int:
    import asyncio

    from .._budget._accounts import free

    asyncio.run(free(arguments))
    return 0


ACTS = {
    "ls": Act(summary="show what was spent and reserved, and by whom", configure=_ls_words, execute=_ls),
    "free": Act(summary="give back what killed processes have reserved", configure=_free_words, execute=_free),
}

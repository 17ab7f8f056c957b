"""Show and delete what agents remember of their conversations.

ls: the sessions of all agents, or of one, the one that was used last first. show: what was said in a session; of tools
only their names, because they may be given secrets. rm: delete sessions of an agent; a turn that uses one ends with an
error. In a realm of identities, rm needs a node that is enrolled for the agent's name.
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
    parser.add_argument("agent", nargs="?", default="*", metavar="AGENT", help="only sessions of this agent")
    add_link(parser)


def _ls(arguments: Namespace) -> int:
    import asyncio

    from .._session._sessions import ls

    asyncio.run(ls(arguments))
    return 0


def _show_words(parser: ArgumentParser) -> None:
    parser.add_argument("agent", metavar="AGENT", help="whose session it is")
    parser.add_argument("session", metavar="SESSION", help="its name")
    add_link(parser)


def _show(arguments: Namespace) -> int:
    import asyncio

    from .._session._sessions import show

    asyncio.run(show(arguments))
    return 0


def _rm_words(parser: ArgumentParser) -> None:
    parser.add_argument("agent", metavar="AGENT", help="whose sessions they are")
    parser.add_argument("sessions", nargs="+", metavar="SESSION", help="the name of a session")
    add_link(parser)


def _rm(arguments: Namespace) -> int:
    import asyncio

    from .._session._sessions import rm

    asyncio.run(rm(arguments))
    return 0


ACTS = {
    "ls": Act(summary="show the sessions, their size and when they were used", configure=_ls_words, execute=_ls),
    "show": Act(summary="show what was said in a session", configure=_show_words, execute=_show),
    "rm": Act(summary="delete sessions", configure=_rm_words, execute=_rm),
}

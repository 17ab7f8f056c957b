"""Show and delete what agents remember of their conversations.

ls: the sessions of all agents, or of one, the one that was used last first. show: what was said in a session; of tools
only their names, because they may be given secrets. rm: delete sessions of an agent; a turn that uses one ends with an
error. In a realm of identities, rm needs a node that is enrolled for the agent's name.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from agentbus._subjects import check_name
from agentbus.errors import AgentNotFound
from agentbus.observability._terminal import listed_name

from .. import _output as output
from .._common_options import Act, add_acts, add_link, blocking
from .._connection import a_node
from .._error_output import printable

if TYPE_CHECKING:  # These need an extra, so the functions import them when they run.
    from agentbus.conversations._chat_values import Said

COLUMNS = ("AGENT", "SESSION", "BYTES", "USED")


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_acts(parser, ACTS)


def execute(arguments: Namespace) -> int:
    """Runs the act."""
    return ACTS[arguments.act].execute(arguments)


def _ls_words(parser: ArgumentParser) -> None:
    parser.add_argument("agent", nargs="?", default="*", metavar="AGENT", help="only sessions of this agent")
    add_link(parser)


def _show_words(parser: ArgumentParser) -> None:
    parser.add_argument("agent", metavar="AGENT", help="whose session it is")
    parser.add_argument("session", metavar="SESSION", help="its name")
    add_link(parser)


def _rm_words(parser: ArgumentParser) -> None:
    parser.add_argument("agent", metavar="AGENT", help="whose sessions they are")
    parser.add_argument("sessions", nargs="+", metavar="SESSION", help="the name of a session")
    add_link(parser)


async def ls(arguments: Namespace) -> None:
    """All sessions, a line each."""
    from agentbus.conversations import sessions

    agent = arguments.agent if arguments.agent == "*" else check_name(arguments.agent, "agent")
    async with a_node(arguments) as node:
        found = await sessions.list_sessions(node.transport, node.subjects.realm, agent)
    rows = [
        (
            each.agent,
            listed_name(each.name),
            str(each.size),
            datetime.fromtimestamp(each.changed_s, UTC).isoformat(" ", "seconds"),
        )
        for each in found
    ]
    if not arguments.json:
        output.table(COLUMNS, rows, ("BYTES",))
        return
    for each in found:
        used = datetime.fromtimestamp(each.changed_s, UTC).isoformat()
        output.record({"agent": each.agent, "session": each.name, "bytes": each.size, "used": used})


async def show(arguments: Namespace) -> None:
    """What was said, in the order in which it was said."""
    from agentbus.conversations import sessions

    agent = check_name(arguments.agent, "agent")
    async with a_node(arguments) as node:
        said = await sessions.read_session(node.transport, node.subjects.realm, agent, arguments.session)
    if said is None:
        raise _missing(agent, arguments.session)
    for each in said:
        if arguments.json:
            output.record(_record(each))
            continue
        for line in _lines(each):
            output.line(printable(line))


async def rm(arguments: Namespace) -> None:
    """Deletes sessions, and says so of each."""
    from agentbus.conversations import sessions

    agent = check_name(arguments.agent, "agent")
    async with a_node(arguments) as node:
        for name in arguments.sessions:
            if not await sessions.delete_session(node.transport, node.subjects.realm, agent, name):
                raise _missing(agent, name)
            if arguments.json:
                output.record({"agent": agent, "session": name, "deleted": True})
            else:
                output.line(printable(f"session {name!r} of {agent} deleted"))


def _missing(agent: str, name: str) -> AgentNotFound:
    return AgentNotFound(f"agent {agent!r} has no session {name!r}: `agentbus session ls` shows those that there are")


def _text(said: Said) -> str:
    """The words. What a tool returned may have a secret that it was called with."""
    return f"({len(said.text)} characters)" if said.role == "tool" else said.text


def _record(said: Said) -> dict[str, object]:
    return {
        "role": said.role,
        "text": _text(said),
        "calls": [call.name for call in said.calls],
        "attachments": [image.media_type for image in said.images],
        "withheld": said.withheld,
    }


def _lines(said: Said) -> Sequence[str]:
    """A message for a person: its speaker, and its lines."""
    first, *more = _text(said).splitlines() or [""]
    speaker = f"{said.role} (withheld)" if said.withheld else said.role
    lines = [f"{speaker}: {first}".rstrip(), *(f"  {line}" for line in more)]
    lines += (f"  attaches {image.media_type}" for image in said.images)
    return [*lines, *(f"  calls {call.name}" for call in said.calls)]


ACTS = {
    "ls": Act(
        summary="show the sessions, their size and when they were used", configure=_ls_words, execute=blocking(ls)
    ),
    "show": Act(summary="show what was said in a session", configure=_show_words, execute=blocking(show)),
    "rm": Act(summary="delete sessions", configure=_rm_words, execute=blocking(rm)),
}

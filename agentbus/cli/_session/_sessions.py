"""Sessions on a command line: see `agentbus.conversations.sessions`."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from datetime import UTC, datetime

from agentbus._subjects import check_name
from agentbus.conversations import sessions
from agentbus.conversations._chat_values import Said
from agentbus.errors import AgentNotFound
from agentbus.observability._terminal import listed_name

from .. import _output as output
from .._error_output import printable
from .._temporary_node import a_node

COLUMNS = ("AGENT", "SESSION", "BYTES", "USED")


async def ls(arguments: Namespace) -> None:
    """All sessions, a line each."""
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

"""Show what happened to a durable turn or to a key of an entity. See docs/guides/timelines.md.

ID is a turn's own id, the id= of a request or of a submitted turn, or a key. The key of a singleton is 'state', and
needs --agent. If several things have the id, the command lists them.

A turn has its input, runs, steps, attempts, sleeps, waits and signals. The results of steps can contain secrets, so
they are printed only with --results. A key has its state, its reminders, its failures, and the events in the log.

No agent needs to run, but the fields of a request or an event have names only while their agent runs.

With identities, use the operator role.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from typing import Any

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._timelines import key_timelines, turn_timeline
from agentbus._inspection._turns import TurnFinder
from agentbus._support._subjects import check_name
from agentbus._text._strings import abbreviated_list, clip
from agentbus.errors import Unauthorized
from agentbus.runtime._node import Node
from agentbus.storage._timelines._json import timeline_json
from agentbus.storage._timelines._model import Timeline
from agentbus.storage.turns import TurnNotFound

from .. import _output as output
from .._broker_connection import a_node
from .._common_options import add_link
from .._error_output import UsageError, printable
from .._types._message_decoding import fields_of

COLUMNS = ("TIME", "KIND", "WHAT", "STATUS", "NODE", "DETAILS")
HEAD_FIELDS = ("agent", "method", "id", "status", "activity", "error", "input", "state")
DETAILS = ("attempts", "ended", "due", "winners", "error", "value")
VALUE_LENGTH = 2000
"""The most characters of a message or a result that are printed without ``--json``."""


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID", help="a turn's id, the id= of its request, or an entity's key")
    parser.add_argument("--agent", metavar="AGENT", help="search only this agent or entity")
    parser.add_argument("--only", choices=("turn", "key"), help="search only the turns, or only the keys")
    parser.add_argument("--results", action="store_true", help="also print the results of the steps")
    add_link(parser)


def execute(arguments: Namespace) -> int:
    if not arguments.id:
        raise UsageError("the id is empty. Pass a turn's id, the id= of its request, or an entity's key.")
    run_async(_show(arguments))
    return 0


async def _show(arguments: Namespace) -> None:
    agent = "*" if arguments.agent is None else check_name(arguments.agent, "agent")
    async with a_node(arguments) as node:
        try:
            timeline = await _find(node, arguments, agent)
        except Unauthorized:
            raise Unauthorized("this identity may not read timelines. Use an operator's identity.") from None
    shown = timeline_json(timeline, _unknown_message)
    if arguments.json:
        output.record(shown)
    else:
        _print(shown)


async def _find(node: Node, arguments: Namespace, agent: str) -> Timeline:
    name = arguments.id
    finder = await TurnFinder.open(node, agent)
    turns = [] if arguments.only == "key" else await finder.find(name)
    keys = [] if arguments.only == "turn" else await key_timelines(node, name, agent, searches_deleted=not turns)
    if not turns and not keys:
        raise TurnNotFound(
            f"no stored turn, request or key has the id {name!r}. An ended turn is kept for a day if it has an id=, "
            "and otherwise for an hour. With identities, only an operator can search all entities."
        )
    if len(turns) + len(keys) > 1:
        matches = [f"turn {each.id} of {each.agent}.{each.method}".rstrip(".") for each in turns]
        matches += (f"a key of {each.agent}" for each in keys)
        raise UsageError(
            f"the id {name!r} has several matches: {abbreviated_list(matches)}. "
            "Pass a turn's own id, --agent or --only."
        )
    return keys[0] if keys else await turn_timeline(node, finder.bucket, turns[0], results=arguments.results)


def _unknown_message(payload: bytes) -> dict[str, object]:
    fields = fields_of(payload)
    return {"bytes": payload.hex()} if fields is None else {"fields": fields}


def _print(shown: dict[str, Any]) -> None:
    for name in HEAD_FIELDS:
        if name in shown:
            output.line(printable(f"{name:<8} {_text(shown[name])}"))
    if shown["entries"]:
        output.line("")
        output.table(COLUMNS, [_row(each) for each in shown["entries"]])
    for gap in shown["gaps"]:
        output.note(gap)


def _row(entry: dict[str, Any]) -> list[str]:
    details = "; ".join(f"{name} {_text(entry[name])}" for name in DETAILS if name in entry)
    cells = [entry.get(name, "") for name in ("time", "kind", "name", "status", "node")]
    return [printable(each) for each in (*cells, details)]


def _text(value: object) -> str:
    return clip(value if isinstance(value, str) else output.compact(value), VALUE_LENGTH)

"""Start, signal, read, list, retry and cancel durable turns, which an @rpc with durable=True runs.

An ID is a turn's own id, or the id= of its request.

'submit' stores a request, and returns without waiting for the turn. 'signal' sends a message to ctx.receive. Both get
their types from the agent, which must be running. 'result' exits with status 1 if the turn has failed.

'ls' lists the failed turns, and then the unfinished turns. A failed turn stays listed until it is retried or
dismissed.

'show' prints the names and errors of a turn's steps, but not their results, which can contain secrets. For a
turn that is listed as failed, it also prints the request, whose fields have names only while the agent runs.
'agentbus show' prints the whole timeline.

'retry' runs a failed turn again as a new turn. Finished steps keep their results, and the other steps keep their
idempotency keys. Fix the cause first. If agentbus has stopped the turn because a call differs from its record, pass
--recorded or --as-new.

'cancel' ends an unfinished turn without undoing its steps. 'retry' and 'cancel' need a running copy of the agent.

With identities, use the operator role.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial

from google.protobuf.message import Message
from google.protobuf.text_format import MessageToString

from agentbus._inspection._operations import cancel_turn, failed_record
from agentbus._inspection._timelines import turn_timeline
from agentbus._inspection._turns import TurnFinder
from agentbus._text._strings import clip
from agentbus._turns._failed_turns import dismiss
from agentbus._turns._manual_retry import request_retry
from agentbus._turns._summaries import TurnSummary
from agentbus.agents._repetition._model import Resolution
from agentbus.errors import AgentBusError, NoResponders, Refused
from agentbus.runtime._node import Node

from .. import _output as output
from .._broker_connection import a_node
from .._common_options import Subcommand, add_subcommands, blocking
from .._error_output import UsageError, printable
from .._turn_handles import HANDLE_SUBCOMMANDS, ID_HELP, add_selection, confirm, find_one, selected_agent
from .._types._message_decoding import fields_of

COLUMNS = ("AGENT", "METHOD", "ID", "CHOSEN", "STATE", "ACTIVITY", "CHANGED", "ERROR")
ENDED_STEPS = ("done", "failed", "inherited")
REQUEST_LENGTH = 2000
"""The most characters of a request that are printed without ``--json``."""
FIELD_LENGTH = 200

Action = Callable[[Namespace, Node, TurnFinder, TurnSummary], Awaitable[None]]


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, SUBCOMMANDS)


def execute(arguments: Namespace) -> int:
    return SUBCOMMANDS[arguments.act].execute(arguments)


def _configure_ls(parser: ArgumentParser) -> None:
    parser.add_argument("--failed", action="store_true", help="list only the failed turns")
    add_selection(parser)


def _configure_with_ids(parser: ArgumentParser) -> None:
    parser.add_argument("ids", nargs="+", metavar="ID", help=ID_HELP)
    parser.set_defaults(all=False)
    add_selection(parser)


def _configure_for_failed(parser: ArgumentParser) -> None:
    parser.add_argument("ids", nargs="*", metavar="ID", help=ID_HELP)
    parser.add_argument("--all", action="store_true", help="select all failed turns")
    add_selection(parser)


def _configure_retry(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--force",
        action="store_true",
        help="retry a turn even if it or a calling turn may have undone its steps, or if it began over a day ago",
    )
    decisions = parser.add_mutually_exclusive_group()
    decide = partial(decisions.add_argument, dest="resolution", action="store_const")
    decide("--recorded", const=Resolution.RECORDED, help="continue a stopped turn with its recorded calls")
    decide("--as-new", const=Resolution.NEW, help="treat the differing or undone calls of a stopped turn as new work")
    _configure_for_failed(parser)


async def _ls(arguments: Namespace) -> None:
    agent = selected_agent(arguments)
    async with a_node(arguments) as node:
        finder = await TurnFinder.open(node, agent)
        turns = await finder.failed()
        if not arguments.failed:
            turns += await finder.unfinished()
    if arguments.json:
        for turn in turns:
            output.record(_fields(turn))
    else:
        output.table(COLUMNS, [[printable(value) or "-" for value in _fields(turn).values()] for turn in turns], ())


async def _for_each(action: Action, arguments: Namespace) -> None:
    """Apply an action to the selected turns. A refusal or an absent agent does not hold back the other turns."""
    if bool(arguments.ids) == arguments.all:
        raise UsageError(f"{arguments.act} needs either ids or --all. Run `agentbus turn ls` to list the turns.")
    if "" in arguments.ids:
        raise UsageError("an id is empty. Run `agentbus turn ls` to list the turns.")
    agent = selected_agent(arguments)
    errors: list[AgentBusError] = []
    async with a_node(arguments) as node:
        finder = await TurnFinder.open(node, agent)
        turns = await finder.failed() if arguments.all else [await find_one(finder, name) for name in arguments.ids]
        for turn in turns:
            try:
                await action(arguments, node, finder, turn)
            except Refused as error:
                errors.append(error)
            except NoResponders:
                errors.append(NoResponders(f"agent {turn.agent!r} of turn {turn.id!r} is not running. Start it first."))
    for error in errors[:-1]:
        output.note(printable(str(error)))
    if errors:
        raise errors[-1]


async def _show(arguments: Namespace, node: Node, finder: TurnFinder, turn: TurnSummary) -> None:
    timeline = await turn_timeline(node, finder.bucket, turn, earlier_turns=False)
    fields = _fields(turn)
    sleeps = (each for each in timeline.entries if each.kind == "sleep" and each.status == "waiting")
    if due_times_s := [each.due_s for each in sleeps if each.due_s is not None]:
        fields["wakes"] = _time(min(due_times_s))
    if turn.failed is not None and timeline.input is not None:
        lines = _request_lines(timeline.input)
        shortened = clip(" ".join(clip(line, FIELD_LENGTH) for line in lines), REQUEST_LENGTH)
        fields["request"] = " ".join(lines) if arguments.json else shortened
    steps = [each for each in timeline.entries if each.kind in ("step", "wait") and each.status in ENDED_STEPS]
    if arguments.json:
        output.record({**fields, "steps": [{"name": each.name, "error": each.error} for each in steps]})
        return
    for name, value in fields.items():
        if value:
            output.line(printable(f"{name:<8} {value}"))
    for step in steps:
        output.line(printable(f"{'step':<8} {step.name}: {step.error or 'done'}"))


def _request_lines(request: Message | bytes) -> list[str]:
    """Return one line for each field of a request. The fields are numbered if the agent has not supplied its type."""
    if isinstance(request, bytes):
        return [f"{number}: {value!r}" for number, _, value in fields_of(request) or ()]
    return [line.strip() for line in MessageToString(request, as_utf8=True).splitlines()]


async def _retry(arguments: Namespace, node: Node, _: TurnFinder, turn: TurnSummary) -> None:
    new_id = await request_retry(node, failed_record(turn), force=arguments.force, resolution=arguments.resolution)
    if arguments.json:
        output.record({"id": turn.id, "outcome": "retried", "new_id": new_id})
    else:
        output.line(printable(f"{turn.id} retried as {new_id}"))


async def _dismiss(arguments: Namespace, _: Node, finder: TurnFinder, turn: TurnSummary) -> None:
    await dismiss(finder.bucket, failed_record(turn))
    confirm(arguments, turn.id, "dismissed")


async def _cancel(arguments: Namespace, node: Node, _: TurnFinder, turn: TurnSummary) -> None:
    await cancel_turn(node, turn, partial(_read_again, node))
    confirm(arguments, turn.id, "cancelled")


async def _read_again(node: Node, turn: TurnSummary) -> TurnSummary:
    return await find_one(await TurnFinder.open(node, turn.agent), turn.id)


def _fields(turn: TurnSummary) -> dict[str, str]:
    return {
        "agent": turn.agent,
        "method": turn.method,
        "id": turn.id,
        "chosen": turn.chosen_id,
        "state": turn.state,
        "activity": turn.activity,
        "changed": _time(turn.changed_s),
        "error": turn.error,
    }


def _time(unix_s: float) -> str:
    return datetime.fromtimestamp(unix_s, UTC).isoformat(timespec="seconds")


SUBCOMMANDS = {
    **HANDLE_SUBCOMMANDS,
    "ls": Subcommand("list the failed and the unfinished turns", _configure_ls, blocking(_ls)),
    "show": Subcommand(
        "print the state and the steps of turns", _configure_with_ids, blocking(partial(_for_each, _show))
    ),
    "retry": Subcommand("run failed turns again", _configure_retry, blocking(partial(_for_each, _retry))),
    "dismiss": Subcommand(
        "remove failed turns from the list permanently", _configure_for_failed, blocking(partial(_for_each, _dismiss))
    ),
    "cancel": Subcommand("end unfinished turns", _configure_with_ids, blocking(partial(_for_each, _cancel))),
}

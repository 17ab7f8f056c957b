"""Show the self-healing log, or preview the actions for a fault.

'log' lists each action once, oldest first, with its fault, reason, confirming nodes and outcome. If an entry cannot be
read, the command lists the others, and exits with status 1.

'dry-run' shows the actions that the running nodes would take if a fault occurred now. It changes nothing.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NoReturn

from google.protobuf.message import DecodeError

from agentbus import faults
from agentbus._concurrency._interrupts import run_async
from agentbus._concurrency._retry import retry
from agentbus._inspection._healing_log import log_place, read_events
from agentbus._inspection._queries import CommandConnection
from agentbus._support._subjects import Subjects
from agentbus.errors import DeadlineExceeded, SchemaMismatch, Unauthorized
from agentbus.healing._codec import HealingAction, PlanReply, PlanRequest
from agentbus.messaging._encoding._inbound_message import foreign_error
from agentbus.messaging._encoding._serialization import full_name
from agentbus.runtime._node_identity_interface import NodeIdentity
from agentbus.transports._interface import StoredMessage
from agentbus.transports.nats._jetstream import STREAM_MISSING, ApiError

from .. import _output as output
from .._broker_connection import linked
from .._common_options import add_link, seconds
from .._error_output import UsageError, printable

TIMEOUT_S = 5.0
COLUMNS = ("TIME", "AGENT", "NODE", "FAULT", "ACTION", "OUTCOME", "REASON", "WITNESSES", "BY", "AFTER")
PLAN_COLUMNS = ("FAULT", "ACTION", "OUTCOME", "TARGET", "RULE")
NUMBERS = ("AFTER",)
WAITING = 10_000
"""The maximum number of log entries that wait to be printed. Beyond it, the oldest are dropped."""
MERGE_S = 60.0
"""Identical actions by different nodes share a line if they were stored within this time."""
KINDS = (
    faults.FAILED,
    faults.LYING,
    faults.SLOW,
    faults.ERRING,
    faults.OVERLOADED,
    faults.SILENT,
    faults.FALSE_ACCUSER,
)


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("what", choices=["log", "dry-run"], help="show the log, or preview the actions for a fault")
    add_link(parser)
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for replies (default: {TIMEOUT_S:g} s)",
    )
    parser.add_argument(
        "--follow", action="store_true", help="with log: keep printing each node's actions until Ctrl-C"
    )
    parser.add_argument(
        "--fault",
        metavar="KIND",
        help="with dry-run: the kind of fault, such as 'failed' or 'slow' (default: all known kinds)",
    )
    parser.add_argument(
        "--agent", default="", metavar="NAME", help="with dry-run: the faulty agent (default: the whole node)"
    )
    parser.add_argument(
        "--node", default="", metavar="NAME", help="with dry-run: the faulty node (default: the agent's node)"
    )


def execute(arguments: Namespace) -> int:

    if arguments.what == "log":
        if arguments.fault or arguments.agent or arguments.node:
            raise UsageError("--fault, --agent and --node go with dry-run: agentbus heal dry-run --fault lying")
        return run_async(show_log(arguments))
    if arguments.follow:
        raise UsageError("--follow goes with log: agentbus heal log --follow")
    if not (arguments.agent or arguments.node):
        raise UsageError("dry-run needs the faulty agent or node. Give --agent NAME, --node NAME, or both")
    run_async(dry_run(arguments))
    return 0


@dataclass(slots=True)
class _LogLine:
    """One line of output. It combines the same action of several nodes."""

    time_s: float
    action: HealingAction
    by: list[str]


async def show_log(arguments: Namespace) -> int:
    """Print the stored log, and return the exit status. With ``--follow``, continue until the task is cancelled."""
    async with linked(arguments.url, arguments.realm, arguments.identity, stored_data=True) as link:
        if arguments.follow:
            await _follow(link, arguments)
        steps, complete = await _stored(link, arguments)
        if arguments.json:
            for at_s, action in steps:
                output.record(_as_json(action, at_s))
        else:
            output.table(COLUMNS, [_row(line) for line in _merged(steps)], NUMBERS)
    return 0 if complete else 1


async def _follow(link: CommandConnection, arguments: Namespace) -> NoReturn:
    queue: asyncio.Queue[StoredMessage] = asyncio.Queue(WAITING)
    try:
        await _receive(link, arguments, queue)
    except ApiError as error:
        _report_missing_log(error, arguments.realm)
        await retry(lambda: _receive(link, arguments, queue), ApiError, only_if=_is_missing, delay_s=1.0)
    while True:
        stored = await queue.get()
        for action in _actions(stored, arguments.identity) or ():
            if arguments.json:
                output.record(_as_json(action, stored.time_s))
            else:
                cells = _row(_LogLine(stored.time_s, action, [action.by]))
                output.line("  ".join(printable(cell) or "-" for cell in cells))


def _is_missing(error: ApiError) -> bool:
    return error.number == STREAM_MISSING


def _report_missing_log(error: ApiError, realm: str) -> None:
    """Print a note if the log's stream has not been created yet. Raise any other error."""
    if not _is_missing(error):
        raise error
    output.note(f"realm {realm!r} has not stored any healing actions yet")


async def _stored(link: CommandConnection, arguments: Namespace) -> tuple[list[tuple[float, HealingAction]], bool]:
    """Return the stored actions, and whether all were readable. Raises `StorageFailed` or `DeadlineExceeded`."""
    stream, patterns = log_place(link.transport, arguments.realm)
    try:
        newest = [await link.transport.last(stream, one, timeout_s=arguments.timeout) for one in patterns]
    except ApiError as error:
        _report_missing_log(error, arguments.realm)
        return [], True
    end = max((message.sequence for message in newest if message is not None), default=0)
    steps: list[tuple[float, HealingAction]] = []
    if not end:
        return steps, True
    complete = True
    queue: asyncio.Queue[StoredMessage] = asyncio.Queue(WAITING)
    await _receive(link, arguments, queue)
    try:
        async with asyncio.timeout(arguments.timeout):
            while True:
                stored = await queue.get()
                actions = _actions(stored, arguments.identity)
                complete &= actions is not None
                steps.extend((stored.time_s, action) for action in actions or ())
                if stored.sequence >= end:
                    return steps, complete
    except TimeoutError:
        text = (
            f"the log of realm {arguments.realm!r} was not read within {arguments.timeout:g} s: use a larger --timeout"
        )
        raise DeadlineExceeded(text) from None


async def _receive(link: CommandConnection, arguments: Namespace, queue: asyncio.Queue[StoredMessage]) -> None:
    def receive(message: StoredMessage) -> None:
        if queue.full():
            queue.get_nowait()
        queue.put_nowait(message)

    stream, patterns = log_place(link.transport, arguments.realm)
    await link.transport.follow(stream, patterns, receive, after=0, timeout_s=arguments.timeout)


def _actions(stored: StoredMessage, identity: NodeIdentity | None) -> list[HealingAction] | None:
    """Return the actions in a stored frame. If it is unreadable or not authentic, print why, and return None."""
    try:
        return read_events(HealingAction, stored.subject, stored.body, identity, durable=True)
    except (SchemaMismatch, DecodeError, Unauthorized) as error:
        output.note(f"step {stored.sequence} of the log can't be read: {error}")
        return None


def _merged(steps: list[tuple[float, HealingAction]]) -> list[_LogLine]:
    lines: list[_LogLine] = []
    latest: dict[tuple[str, str, str, str], _LogLine] = {}
    for at_s, action in steps:
        key = (action.fault, action.action, action.outcome, action.target)
        line = latest.get(key)
        # A fault keeps its key until its node restarts, so a fault that recurs has the same key.
        if line is None or action.by in line.by or at_s - line.time_s > MERGE_S:
            line = latest[key] = _LogLine(at_s, action, [])
            lines.append(line)
        line.by.append(action.by)
    return lines


def _row(line: _LogLine) -> list[str]:
    action, more = line.action, len(line.by) - 1
    outcome = f"{action.outcome}: {action.target}" if action.target else action.outcome
    return [
        datetime.fromtimestamp(line.time_s, UTC).astimezone().strftime("%H:%M:%S.%f")[:-3],
        action.agent or "(all)",
        action.node,
        action.kind,
        action.action,
        outcome,
        action.reason,
        ",".join(action.witnesses),
        f"{line.by[0]} +{more}" if more else line.by[0],
        f"{action.latency_s:.2f} s",
    ]


def _as_json(action: HealingAction, time_s: float | None = None) -> Mapping[str, Any]:
    time = {} if time_s is None else {"time": datetime.fromtimestamp(time_s, UTC).isoformat()}
    return {
        **time,
        "fault": action.fault,
        "kind": action.kind,
        "agent": action.agent,
        "node": action.node,
        "epoch": action.epoch,
        "action": action.action,
        "reason": action.reason,
        "rule": action.rule,
        "witnesses": list(action.witnesses),
        "outcome": action.outcome,
        "target": action.target,
        "by": action.by,
        "latency_s": action.latency_s,
    }


async def dry_run(arguments: Namespace) -> None:
    """Ask any `Healer` for its plan. Raises `NoResponders`, `DeadlineExceeded` or the healer's error."""
    subject = Subjects(arguments.realm).any(full_name(PlanRequest))
    rows: list[list[str]] = []
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        for kind in (arguments.fault,) if arguments.fault else KINDS:
            request = PlanRequest(kind=kind, agent=arguments.agent, node=arguments.node)
            body, reply_headers = await link.ask(
                subject, request.SerializeToString(), None, timeout_s=arguments.timeout
            )
            error = foreign_error(reply_headers)
            if error is not None:
                raise error
            for action in PlanReply.FromString(body).actions:
                if arguments.json:
                    output.record(_as_json(action))
                rows.append([action.kind, action.action, action.outcome, action.target, action.rule])
    if not arguments.json:
        output.table(PLAN_COLUMNS, rows)

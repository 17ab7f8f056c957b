"""List the running agents, and any other services that use the NATS service API (NATS micro, ADR-32).

The counts are totals since each agent started. --interval and --watch add message rates. The rows below an agent show
its tools, its language models, and the durable events that are waiting or being retried. For an entity, they show the
partitions that the copy holds, and its overdue reminders.

Pass --all to include the running built-in services (membership, detection, healer and enroller). Columns that do not
fit move to a second line.

A backlog without a subscriber has a row in the state 'unsubscribed', and problems at the broker are reported on
standard error. Both concern the realm given by --realm, or else the default realm.

Standard error also names full disks, damaged stores, the targets to which most calls fail, stuck handlers, and code
that has blocked an event loop. Problems do not change the exit status.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from textwrap import wrap
from time import time
from typing import Any

from agentbus._concurrency._interrupts import run_async
from agentbus._inspection._broker_observer import BrokerObserver
from agentbus._inspection._broker_problems import broker_problems
from agentbus._inspection._discovery import Census, Service, gaps, read_problems, read_services
from agentbus._inspection._problem_collector import current_problems
from agentbus._inspection._queries import CommandConnection
from agentbus._support._peer_roles import SERVICES
from agentbus._text._strings import plural
from agentbus._text._terminal_escaping import printable
from agentbus.runtime._discovery_protocol import PROBLEMS, NodeProblem
from agentbus.transports.nats._transport import NatsTransport

from .._broker_connection import linked
from .._common_options import REALM, add_link, seconds
from .._output import LiveTable, Rows, note, plain_table

TIMEOUT_S = 2.0
WATCH_S = 2.0
"""The default number of seconds between two samples."""
COLUMNS = ("NAME", "NODE", "REALM", "STATE", "BEHAVIORS", "HANDLED", "RATE/S", "FAILED", "RESTARTS", "QUEUED", "UPTIME")
NUMBERS = ("HANDLED", "RATE/S", "FAILED", "RESTARTS", "QUEUED", "UPTIME")
MOVABLE = ("BEHAVIORS", "UPTIME", "RESTARTS", "REALM", "NODE", "RATE/S", "HANDLED")
"""The order in which columns leave a table that is too wide."""
BUILT_IN = (*SERVICES, "enroller")

ENTITY_ADMINISTRATION = ("_delete_entity_key", "_remove_entity_type", "_skip_entity_work")
"""The behaviors that every entity has. The table leaves them out."""


def configure(parser: ArgumentParser) -> None:
    add_link(parser, realm=None, realm_help="show only the agents of this realm")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help="how long to wait for the agents to reply. If only some of a node's agents have replied, the wait "
        f"starts again with each new reply (default: {TIMEOUT_S:g} s)",
    )
    parser.add_argument(
        "--interval",
        type=seconds,
        metavar="TIME",
        help="show message rates, computed from two samples that are this far apart",
    )
    parser.add_argument("--all", action="store_true", help="also show the built-in services, as --json always does")
    parser.add_argument("--watch", action="store_true", help="refresh the table until Ctrl-C")


def execute(arguments: Namespace) -> int:

    run_async(show(arguments))
    return 0


class Sample:
    """The services that replied at loop time `at_s`. `gaps` describes the missing replies."""

    def __init__(
        self, services: list[Service], at_s: float, gaps: list[str], problems: Sequence[NodeProblem] = ()
    ) -> None:
        self.services = services
        self.gaps = gaps
        self.problems = problems
        self.at_s = at_s
        self._handled = {service.id: service.handled for service in services}

    def rate(self, service: Service, before: Sample | None) -> float | None:
        """Return the messages per second since the previous sample, or None if that sample lacks this agent."""
        if before is None or service.id not in before._handled:
            return None
        return max(0, service.handled - before._handled[service.id]) / max(self.at_s - before.at_s, 1e-9)


async def show(arguments: Namespace) -> None:
    """Show the table of agents once, or repeatedly with ``--watch``."""
    interval_s = arguments.interval or (WATCH_S if arguments.watch else None)
    realm, identity, noted = arguments.realm or REALM, arguments.identity, set[str]()
    async with linked(arguments.url, realm, identity) as link:
        broker = BrokerObserver(link, realm, identity.credentials.realm if identity else None, arguments.timeout)
        parts = ("Servers", "Durable names", "Sites") if isinstance(link.transport, NatsTransport) else ()
        before: Sample | None = None
        if interval_s and not arguments.watch:
            before = await _sample(link, arguments)
            await asyncio.sleep(interval_s)
        with LiveTable(COLUMNS, NUMBERS, live=arguments.watch, layout=fitted) as screen:
            while True:
                sample, _ = await asyncio.gather(_sample(link, arguments), broker.read(parts))
                in_realm = [each for each in sample.services if each.realm == realm]
                shown = [each for each in sample.services if arguments.all or arguments.json or not _is_hidden(each)]
                if arguments.json:
                    screen.records([_as_json(service, sample.rate(service, before)) for service in sample.services])
                else:
                    rows = [row for each in shown for row in _rows(each, sample.rate(each, before))]
                    screen.rows(rows + _backlog_rows(broker, in_realm, realm))
                for gap in sample.gaps:
                    note(gap)
                notes = _notes(broker, in_realm, sample.problems)
                for text in (text for key, text in notes.items() if key not in noted):
                    note(text)
                noted = set(notes)
                if not arguments.watch:
                    break
                before = sample
                await asyncio.sleep(interval_s or WATCH_S)
        if not sample.services:
            where = f" of realm {arguments.realm!r}" if arguments.realm else ""
            note(f"no agent{where} answered within {arguments.timeout:g} s")
        elif not shown:
            note("Only built-in services are running. Show them with --all.")


def _is_hidden(service: Service) -> bool:
    """Return whether an agent is a running built-in service, and not a user's agent with such a name."""
    if service.name not in BUILT_IN or service.state != "running":
        return False
    handlers = [text for text in service.behaviors.values() if not text.startswith("every ")]
    return bool(handlers) and all("agentbus.wire." in text for text in handlers)


def _backlog_rows(broker: BrokerObserver, services: list[Service], realm: str) -> list[list[str]]:
    """Return a row for each durable name and entity whose events wait without a subscriber."""
    backlogs = [
        (each.key.partition("/")[2], "durable", each.count)
        for each in broker_problems(broker, services, time())
        if each.key.startswith("no_subscriber/")
    ]
    backlogs += [(each.name, "entity", each.waiting) for each in broker.entities if not each.copies(services)]
    return [
        [name, "", realm, "unsubscribed", kind, "", "", "", "", str(count), ""]
        for name, kind, count in backlogs
        if count
    ]


def fitted(rows: Rows, width: int) -> str:
    """Format the table for a terminal. Columns that do not fit move to a line below their row."""
    whole = plain_table(COLUMNS, rows, NUMBERS)
    if max(map(len, whole.splitlines())) <= width:
        return whole
    records = [dict[str, str](zip(COLUMNS, row, strict=True)) for row in rows]
    agents = [each for each in records if each["STATE"]]
    uniform = {"RATE/S": "", "REALM": REALM}
    columns = [name for name in COLUMNS if name not in uniform or any(each[name] != uniform[name] for each in agents)]
    moved: list[str] = []
    table: list[str] = []
    for column in [name for name in MOVABLE if name in columns]:
        columns.remove(column)
        moved.append(column)
        table = plain_table(columns, [[each[name] for name in columns] for each in agents], NUMBERS).splitlines()
        if max(map(len, table)) <= width:
            break
    lines, agent_lines = table[:1], iter(table[1:])
    for each in records:
        if each["STATE"]:
            lines.append(next(agent_lines))
            details = "; ".join(f"{name.lower()}: {each[name].replace(',', ', ')}" for name in moved if each[name])
        else:
            details = f"{each['NAME']}: {each['BEHAVIORS']}" + (f", {each['FAILED']} failed" if each["FAILED"] else "")
        wrapped = wrap(printable(details), max(1, width - 2), break_long_words=False, break_on_hyphens=False)
        lines += [f"  {text}" for text in wrapped]
    return "\n".join(lines)


def _notes(broker: BrokerObserver, services: list[Service], reports: Sequence[NodeProblem]) -> dict[str, str]:
    """Return a sentence for each problem, and for what could not be read, by a stable key."""
    notes = {each.key: f"{each.description} {each.remedy}" for each in current_problems(broker, services, reports)}
    return notes | {error: f"{parts} could not be checked: {error}" for error, parts in broker.blind_spots().items()}


async def _sample(link: CommandConnection, arguments: Namespace) -> Sample:
    censuses = Census(), Census()
    infos, statistics = await asyncio.gather(
        *(
            link.collect(subject, body, timeout_s=arguments.timeout, census=census, required=True)
            for subject, body, census in zip(("$SRV.INFO", "$SRV.STATS"), (b"", PROBLEMS), censuses, strict=True)
        )
    )
    services = read_services(infos, statistics)
    shown = [service for service in services if arguments.realm in (None, service.realm)]
    problems = read_problems(statistics, arguments.realm)
    return Sample(shown, asyncio.get_running_loop().time(), gaps(censuses, arguments.realm), problems)


def _rows(service: Service, rate: float | None) -> list[list[str]]:
    """Return the row of an agent, and below it a row for each tool, model and backlog."""
    parts: list[tuple[str, str, object, object, object]] = [
        (
            f"tool {name}",
            f"{plural(tool.calls, 'call')}, {tool.busy_s:.2f} s",
            tool.calls - tool.failures,
            tool.failures,
            "",
        )
        for name, tool in service.tools.items()
    ]
    for name, model in service.models.items():
        used = f"{plural(model.calls, 'call')}, {model.input_tokens} + {model.output_tokens} tokens"
        used += f", {model.cents:.2f} cents"
        parts.append((f"model {name}", used, model.calls - model.failures, model.failures, ""))
    for name, backlog in service.durables.items():
        if backlog.waiting or backlog.retrying:
            text = f"{backlog.waiting} waiting, {backlog.retrying} retrying"
            parts.append((f"durable {name}", text, "", "", backlog.waiting))
    if entity := service.entity:
        text = f"{plural(len(entity.partitions), 'partition')}, {entity.backlog} waiting, {entity.retrying} retrying"
        text += f", {entity.overdue_reminders} overdue"
        lacks = "".join(f", lacks {kind}" for kind in entity.missing_types)
        parts.append(("entity", text + lacks, "", "", entity.backlog))
    below = [
        [f"- {what}", "", "", "", text, str(handled), "", str(failed), "", str(queued), ""]
        for what, text, handled, failed, queued in parts
    ]
    return [_row(service, rate), *below]


def _row(service: Service, rate: float | None) -> list[str]:
    return [
        service.name,
        service.node,
        service.realm,
        service.state or service.framework or "other",
        ",".join(_with_policy(name, service) for name in service.behaviors if name not in ENTITY_ADMINISTRATION),
        str(service.handled),
        "" if rate is None else f"{rate:.1f}",
        str(service.failed),
        str(service.restarts),
        str(service.queued),
        duration(service.uptime_s(datetime.now(UTC))),
    ]


def _with_policy(name: str, service: Service) -> str:
    policy = service.policies.get(name)
    return f"{name} ({policy})" if policy else name


def _as_json(service: Service, rate: float | None) -> dict[str, Any]:
    uptime = service.uptime_s(datetime.now(UTC))
    return {
        "name": service.name,
        "id": service.id,
        "node": service.node,
        "realm": service.realm,
        "framework": service.framework,
        "version": service.version,
        "description": service.description,
        "state": service.state,
        "behaviors": dict(service.behaviors),
        "policies": dict(service.policies),
        "subjects": {endpoint.name: endpoint.subject for endpoint in service.endpoints},
        "handled": service.handled,
        "rate_per_s": None if rate is None else round(rate, 3),
        "failed": service.failed,
        "dropped": service.dropped,
        "restarts": service.restarts,
        "queued": service.queued,
        "tools": {name: asdict(counters) for name, counters in service.tools.items()},
        "models": {name: asdict(counters) for name, counters in service.models.items()},
        "durables": {name: asdict(backlog) for name, backlog in service.durables.items()},
        **({"entity": asdict(service.entity)} if service.entity else {}),
        "uptime_s": None if uptime is None else round(uptime, 3),
    }


def duration(value_s: float | None) -> str:
    """Format a duration in its two largest units, such as ``3d04h`` or ``2m05s``."""
    if value_s is None:
        return ""
    whole = int(value_s)
    minutes, second = divmod(whole, 60)
    hours, minute = divmod(minutes, 60)
    days, hour = divmod(hours, 24)
    if days:
        return f"{days}d{hour:02}h"
    if hours:
        return f"{hours}h{minute:02}m"
    return f"{minutes}m{second:02}s" if minutes else f"{second}s"

"""Describe the open incidents for the dashboard and the log. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from ..._lowlevel.telemetry import NodeProblem
from ._incident_rules import with_reading
from ._machine import AlarmTable
from ._model import ENDED, SILENT, IncidentRecord


def open_incidents(table: AlarmTable) -> list[IncidentRecord]:
    """Return the open incidents with their latest readings, oldest first."""
    known = sorted(table.incidents.values(), key=lambda each: (each.started_s, each.subject))
    return [with_reading(each, table.streams(each.metric)) for each in known if each.state != ENDED]


def problems(table: AlarmTable, clock_s: float) -> list[NodeProblem]:
    return [
        NodeProblem(
            kind="incident",
            subject=each.metric,
            outcome=each.kind,
            count=len(each.nodes),
            for_s=max(0.0, clock_s - each.started_s),
            scope=each.scope,
            detail=f"{len(each.nodes)} of {each.watchers} nodes: {some_names(each.nodes)}",
            reading=_describe_reading(each),
            escalations=each.escalations,
            failed_nodes=_failed_nodes(each, table),
        )
        for each in open_incidents(table)
    ]


def some_names(nodes: Sequence[str]) -> str:
    return ", ".join(nodes[:8]) + ", ..." * (len(nodes) > 8)


def _failed_nodes(incident: IncidentRecord, table: AlarmTable) -> str:
    alarms = {node: each for node, each in table.streams(incident.metric).items() if each.kind == incident.kind}
    return some_names(sorted(alarms)) if all(each.node_failed for each in alarms.values()) else ""


def _describe_reading(incident: IncidentRecord) -> str:
    if (reading := incident.reading) is None:
        return ""
    # Use as many digits as it takes to tell the numbers apart.
    digits = next(size for size in range(3, 18) if len({f"{each:.{size}g}" for each in reading}) >= len(set(reading)))
    value, low, high = (f"{float(f'{each:.{digits}g}'):,.15g}" for each in reading)
    noun = "last value" if incident.kind == SILENT else "value"
    return f"The {noun} on {incident.value_node} is {value}, and the usual range is {low} to {high}."

"""Convert alarm packets and incidents to and from protobuf. Invalid parts of a received message are dropped."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from math import isfinite
from typing import Any

from ...wire.v1.alarms_pb2 import (
    AlarmGossip,
    HandlerCalls,
    Incident,
    IncidentStored,
    MetricAlarm,
    NodeAlarms,
    PendingIncidentChange,
)
from ._model import (
    KINDS,
    LEARNING,
    MAX_METRICS,
    NO_DEVIATION,
    SCOPES,
    STATES,
    IncidentRecord,
    NodeEntry,
    Packet,
    Reading,
    StreamState,
)

__all__ = [
    "AlarmGossip",
    "HandlerCalls",
    "Incident",
    "IncidentStored",
    "decode",
    "decode_incident",
    "encode",
    "encode_incident",
]

MAX_REVISION = 1 << 62
"""The upper bound of revisions, which ensures that a next revision exists."""


def encode_incident(record: IncidentRecord) -> Incident:
    fields = asdict(record)
    del fields["reading"]
    return Incident(**fields, **_encode_reading(record.reading))


def decode_incident(message: Incident) -> IncidentRecord | None:
    known = message.kind in KINDS and message.scope in SCOPES and message.state in STATES
    if not known or not isfinite(message.started_s) or max(message.revision, message.escalations) > MAX_REVISION:
        return None
    return IncidentRecord(
        revision=message.revision,
        id=message.id,
        metric=message.metric,
        kind=message.kind,
        state=message.state,
        scope=message.scope,
        nodes=tuple(message.nodes),
        watchers=message.watchers,
        started_s=message.started_s,
        escalations=message.escalations,
        rise=_decode_deviations(message.rise),
        fall=_decode_deviations(message.fall),
        value_node=message.value_node,
        reading=_decode_reading(message),
    )


def encode(packet: Packet) -> AlarmGossip:
    return AlarmGossip(
        source=packet.source,
        step=packet.step,
        round=packet.round,
        members=packet.members,
        digest=packet.digest,
        versions=[
            NodeAlarms(node=node, life=life, revision=number) for node, (life, number) in packet.versions.items()
        ],
        entries=[_encode_entry(node, entry) for node, entry in packet.entries.items()],
        incidents=map(encode_incident, packet.incidents),
        reporter=packet.reporter,
        pending=[
            PendingIncidentChange(metric=metric, kind=kind, revision=revision, ends=ends, lasted_s=lasted_s)
            for ((metric, kind), revision, ends), lasted_s in packet.pending.items()
        ],
        absent_s=packet.absent_s,
    )


def decode(message: AlarmGossip) -> Packet | None:
    if not 1 <= message.step <= 4:
        return None
    return Packet(
        source=message.source,
        step=message.step,
        round=message.round,
        members=message.members,
        digest=message.digest,
        versions={each.node: (each.life, each.revision) for each in message.versions},
        entries={each.node: _decode_entry(each) for each in message.entries if each.revision <= MAX_REVISION},
        incidents=list(filter(None, map(decode_incident, message.incidents))),
        reporter=message.reporter,
        pending={
            ((each.metric, each.kind), each.revision, each.ends): _finite(each.lasted_s) for each in message.pending
        },
        absent_s={node: max(0.0, _finite(seconds)) for node, seconds in message.absent_s.items()},
    )


def _encode_entry(node: str, entry: NodeEntry) -> NodeAlarms:
    metrics = [
        MetricAlarm(
            metric=name, kind=each.kind, hold_s=each.hold_s, severity=each.severity, **_encode_reading(each.reading)
        )
        for name, each in entry.metrics.items()
    ]
    return NodeAlarms(node=node, life=entry.version[0], revision=entry.version[1], metrics=metrics)


def _decode_entry(message: NodeAlarms) -> NodeEntry:
    metrics = {
        each.metric: StreamState(
            each.kind if each.kind in (*KINDS, LEARNING) else "",
            _finite(each.hold_s),
            severity=_finite(each.severity),
            reading=_decode_reading(each),
        )
        for each in message.metrics[:MAX_METRICS]
    }
    return NodeEntry((message.life, message.revision), metrics)


def _encode_reading(reading: Reading | None) -> dict[str, Any]:
    return reading._asdict() if reading else {}


def _decode_reading(message: Incident | MetricAlarm) -> Reading | None:
    reading = Reading(message.value, message.usual_low, message.usual_high)
    return reading if message.HasField("value") and all(map(isfinite, reading)) else None


def _decode_deviations(sizes: Sequence[float]) -> tuple[float, ...]:
    return tuple(abs(_finite(each)) for each in sizes) if len(sizes) == len(SCOPES) else NO_DEVIATION


def _finite(number: float) -> float:
    return number if isfinite(number) else 0.0

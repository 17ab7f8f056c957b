"""Converts a timeline to JSON values, for commands and for the gateway."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from google.protobuf import json_format
from google.protobuf.message import Message

from ._model import Timeline, TimelineEntry

type ShowBytes = Callable[[bytes], object]


def timeline_json(timeline: Timeline, show_bytes: ShowBytes = bytes.hex) -> dict[str, Any]:
    """Return the fields of a timeline that apply. `show_bytes` converts a message whose type is unknown."""
    fields = {
        "agent": timeline.agent,
        "method": timeline.method,
        "id": timeline.id,
        "status": timeline.status,
        "activity": timeline.activity,
        "error": timeline.error,
    }
    shown: dict[str, Any] = {name: value for name, value in fields.items() if value}
    for name, value in (("input", timeline.input), ("state", timeline.state)):
        if value is not None:
            shown[name] = _value_json(value, show_bytes)
    shown["entries"] = [_entry_json(each, show_bytes) for each in timeline.entries]
    shown["gaps"] = list(timeline.gaps)
    return shown


def _entry_json(entry: TimelineEntry, show_bytes: ShowBytes) -> dict[str, Any]:
    fields = {
        "time": _time(entry.time_s),
        "kind": entry.kind,
        "name": entry.name,
        "status": entry.status,
        "ended": _time(entry.ended_s),
        "due": _time(entry.due_s),
        "node": entry.node,
        "attempts": entry.attempts,
        "winners": list(entry.winners),
        "error": entry.error,
    }
    shown: dict[str, Any] = {name: value for name, value in fields.items() if value}
    if entry.value is not None:
        shown["value"] = _value_json(entry.value, show_bytes)
    return shown


def _time(unix_s: float | None) -> str:
    if unix_s is None:
        return ""
    with suppress(OverflowError, ValueError, OSError):  # A reminder can be due after the year 9999.
        return datetime.fromtimestamp(unix_s, UTC).isoformat(timespec="milliseconds")
    return str(unix_s)


def _value_json(value: object, show_bytes: ShowBytes) -> object:
    if isinstance(value, Message):
        pool: Any = value.DESCRIPTOR.file.pool
        with suppress(json_format.Error, ValueError, TypeError):
            return json_format.MessageToDict(value, preserving_proto_field_name=True, descriptor_pool=pool)
        return show_bytes(value.SerializeToString())
    return show_bytes(value) if isinstance(value, bytes) else value

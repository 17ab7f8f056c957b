"""Converts the values of entities to and from protobuf."""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct

from ..wire.v1.entities_pb2 import (
    DeleteEntityKey,
    EntityCopy,
    EntityCutover,
    EntityEntry,
    EntityField,
    EntityKeyDeleted,
    EntityMarker,
    EntityMethod,
    EntityNodeHeartbeat,
    EntityOpenKey,
    EntityPartition,
    EntityReminder,
    EntitySeries,
    EntityTypes,
    EntityWaits,
    EntityWorkSkipped,
    ForwardedRequest,
    RemoveEntityType,
    SkipEntityWork,
)
from ..wire.v1.frame_pb2 import Frame
from ..wire.v1.receipts_pb2 import ReceiptDirectory, ReceiptPage
from ._model import KeyEntry, Receipt, Reminder, Schedule, Series

__all__ = [
    "DeleteEntityKey",
    "EntityCopy",
    "EntityCutover",
    "EntityField",
    "EntityMethod",
    "EntityEntry",
    "EntityKeyDeleted",
    "EntityMarker",
    "EntityNodeHeartbeat",
    "EntityOpenKey",
    "EntityPartition",
    "EntityTypes",
    "EntityWaits",
    "ForwardedRequest",
    "ReceiptDirectory",
    "RemoveEntityType",
    "SkipEntityWork",
    "EntityWorkSkipped",
]

DUE = Struct(">d")
"""An entry of the index of reminders."""


def encode_entry(entry: KeyEntry) -> bytes:
    """Serialize the state and the reminders of a key."""
    wire = EntityEntry(state=entry.state, version=entry.version)
    for due_s, name, frame, series, occurrences in entry.reminders:
        added = wire.reminders.add(due_s=due_s, name=name, frame=frame, occurrences=occurrences)
        if series is not None:
            added.series.CopyFrom(_encode_series(series))
    return wire.SerializeToString()


def decode_entry(value: bytes) -> KeyEntry:
    """Parse the result of `encode_entry`. Raises `DecodeError`."""
    wire = EntityEntry.FromString(value)
    return KeyEntry(wire.state, tuple(map(_decode_reminder, wire.reminders)), version=wire.version)


def _decode_reminder(wire: EntityReminder) -> Reminder:
    series = _decode_series(wire.series) if wire.HasField("series") else None
    return Reminder(wire.due_s, wire.name, wire.frame, series, wire.occurrences)


def _encode_series(series: Series) -> EntitySeries:
    return EntitySeries(id=series.id, next_s=series.next_s, counted_s=series.counted_s, **series.schedule._asdict())


def _decode_series(wire: EntitySeries) -> Series:
    return Series(Schedule(wire.start_s, wire.every_s, wire.cron, wire.timezone), wire.id, wire.next_s, wire.counted_s)


def encode_receipts(receipts: Iterable[Receipt]) -> bytes:
    """Serialize a page of receipts."""
    page = ReceiptPage()
    for each in receipts:
        added = page.receipts.add(digest=each.digest, content=each.content, reply=each.reply, failed=each.failed)
        if each.parts:
            added.parts = each.parts
    return page.SerializeToString()


def decode_receipts(value: bytes) -> list[Receipt]:
    """Parse the result of `encode_receipts`. Raises `DecodeError`."""
    page = ReceiptPage.FromString(value)
    return [Receipt(each.digest, each.content, each.reply, each.failed, each.parts) for each in page.receipts]


def reminder_message(reminder: Reminder | EntityReminder) -> tuple[str, bytes]:
    """Return the type name and the payload of a reminder's message."""
    frame = Frame.FromString(reminder.frame)
    return frame.type, frame.payloads[0]

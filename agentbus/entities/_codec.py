"""Converts the values of entities to and from protobuf."""

from __future__ import annotations

from struct import Struct

from ..wire.v1.entities_pb2 import (
    DeleteEntityKey,
    EntityCopy,
    EntityEntry,
    EntityKeyDeleted,
    EntityMarker,
    EntityOpenKey,
    EntityPartition,
    EntityReminder,
    EntityTypes,
    EntityWaits,
    ForwardedRequest,
    RemoveEntityType,
)
from ..wire.v1.frame_pb2 import Frame
from ._model import KeyEntry, Reminder

__all__ = [
    "DeleteEntityKey",
    "EntityCopy",
    "EntityEntry",
    "EntityKeyDeleted",
    "EntityMarker",
    "EntityOpenKey",
    "EntityPartition",
    "EntityTypes",
    "EntityWaits",
    "ForwardedRequest",
    "RemoveEntityType",
]

DUE = Struct(">d")
"""An entry of the index of reminders."""


def encode_entry(entry: KeyEntry) -> bytes:
    """Serialize the state and the reminders of a key."""
    wire = EntityEntry(state=entry.state)
    for due_s, name, frame in entry.reminders:
        wire.reminders.add(due_s=due_s, name=name, frame=frame)
    return wire.SerializeToString()


def decode_entry(value: bytes) -> KeyEntry:
    """Parse the result of `encode_entry`. Raises `DecodeError`."""
    wire = EntityEntry.FromString(value)
    return KeyEntry(wire.state, tuple(Reminder(each.due_s, each.name, each.frame) for each in wire.reminders))


def reminder_message(reminder: Reminder | EntityReminder) -> tuple[str, bytes]:
    """Return the type name and the payload of a reminder's message."""
    frame = Frame.FromString(reminder.frame)
    return frame.type, frame.payloads[0]

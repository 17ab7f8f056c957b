"""Converts the values of entities to and from protobuf."""

from __future__ import annotations

from struct import Struct

from ..messaging._durable._retry_policy import Attempts
from ..wire.v1.entities_pb2 import (
    DeleteEntityKey,
    EntityCopy,
    EntityEntry,
    EntityKeyDeleted,
    EntityMarker,
    EntityPartition,
    EntityReminder,
    EntityTypes,
    EntityWaits,
    ForwardedRequest,
    RemoveEntityType,
)
from ..wire.v1.frame_pb2 import Frame
from ._machine import Partition
from ._model import KeyEntry, OutgoingEvent, Reminder

__all__ = [
    "DeleteEntityKey",
    "EntityCopy",
    "EntityEntry",
    "EntityKeyDeleted",
    "EntityMarker",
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


def encode_record(partition: Partition, holder: EntityPartition) -> bytes:
    """Serialize a partition as it is without its waiting outcomes. `holder` has the fields that describe this copy."""
    wire = EntityPartition(
        position=partition.position, time_s=partition.time_s, commit=partition.commit, restores=partition.restores
    )
    wire.MergeFrom(holder)
    if partition.gives_up:
        wire.holder = ""
    for lane, first, attempts in partition.open_keys():
        added = wire.open.add(key=lane.key, first=first, last=lane.last, crashes=lane.crashes)
        if lane.unverified:
            added.unverified.extend(sorted(lane.unverified))
        if attempts is not None:
            added.attempted, added.running, added.cancelled = lane.attempted, lane.running, attempts.cancelled
            added.attempts, added.charged, added.first_attempt_s = attempts.begun, attempts.charged, attempts.first_s
    for subject, frame in partition.outbox:
        wire.outbox.add(subject=subject, frame=frame)
    return wire.SerializeToString()


def decode_record(number: int, wire: EntityPartition, *, crashed: bool) -> Partition:
    """Build a partition for its next holder. If the last holder has `crashed`, its running attempts count."""
    partition = Partition(number, wire.position, wire.time_s, wire.commit, tuple(wire.restores))
    partition.outbox = [OutgoingEvent(each.subject, each.frame) for each in wire.outbox]
    for each in wire.open:
        lane = partition.lane(each.key)
        suspect = crashed and (each.running or not each.attempts)  # A key that waited for a retry has caused nothing.
        lane.unverified, lane.crashes = set(each.unverified), each.crashes + suspect
        lane.last = lane.suspect_until = each.last
        lane.spill(each.first)
        if each.attempts:
            lane.attempts = Attempts(each.attempts, each.charged, each.first_attempt_s, each.cancelled)
            lane.attempted, lane.running = each.attempted, each.running and not crashed
    partition.recovering = crashed
    return partition

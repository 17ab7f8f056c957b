"""Converts the values of entities to and from protobuf."""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct

from ..wire.v1.checkpoints_pb2 import FormerProgress
from ..wire.v1.entities_pb2 import (
    AgentSnapshot,
    DeleteEntityKey,
    EntityChunks,
    EntityCopy,
    EntityCutover,
    EntityEntry,
    EntityField,
    EntityKeyDeleted,
    EntityKeySample,
    EntityMarker,
    EntityMethod,
    EntityNodeHeartbeat,
    EntityOpenKey,
    EntityPartition,
    EntityReminder,
    EntitySeries,
    EntityTick,
    EntityTypes,
    EntityWaits,
    EntityWorkSkipped,
    ForwardedRequest,
    RemoveEntityType,
    SkipEntityWork,
)
from ..wire.v1.frame_pb2 import Frame
from ..wire.v1.receipts_pb2 import ReceiptDirectory, ReceiptPage
from ._model import NO_CHUNKS, Chunks, EntryChunks, KeyEntry, OutgoingEvent, Receipt, Reminder, Schedule, Series

__all__ = [
    "AgentSnapshot",
    "DeleteEntityKey",
    "EntityCopy",
    "EntityCutover",
    "EntityField",
    "EntityMethod",
    "EntityEntry",
    "EntityKeyDeleted",
    "EntityKeySample",
    "EntityMarker",
    "EntityNodeHeartbeat",
    "EntityOpenKey",
    "EntityPartition",
    "EntityTick",
    "EntityTypes",
    "EntityWaits",
    "FormerProgress",
    "ForwardedRequest",
    "ReceiptDirectory",
    "RemoveEntityType",
    "SkipEntityWork",
    "EntityWorkSkipped",
]

DUE = Struct(">d")
"""An entry of the index of reminders."""


def encode_entry(state: bytes, reminders: bytes = b"", version: int = 0, chunks: EntryChunks = NO_CHUNKS) -> bytes:
    """Serialize a key's entry, without the parts that are in `chunks`. `reminders` comes from `encode_reminders`."""
    wire = EntityEntry(state=b"" if chunks.state else state, version=version)
    if chunks.state:
        wire.state_chunks.CopyFrom(encode_chunks(chunks.state))
    if chunks.reminders:
        wire.reminder_chunks.CopyFrom(encode_chunks(chunks.reminders))
        return wire.SerializeToString()
    return wire.SerializeToString() + reminders  # Concatenation merges protobuf messages.


def encode_reminders(reminders: Iterable[Reminder]) -> bytes:
    """Serialize an entry that has only reminders."""
    wire = EntityEntry()
    for due_s, name, frame, series, occurrences in reminders:
        added = wire.reminders.add(due_s=due_s, name=name, frame=frame, occurrences=occurrences)
        if series is not None:
            added.series.CopyFrom(_encode_series(series))
    return wire.SerializeToString()


def decode_entry(value: bytes) -> tuple[KeyEntry, EntryChunks]:
    """Parse the result of `encode_entry`. The entry lacks the parts that are in chunks. Raises `DecodeError`."""
    wire = EntityEntry.FromString(value)
    entry = KeyEntry(wire.state, tuple(map(_decode_reminder, wire.reminders)), version=wire.version)
    if wire.HasField("state_chunks") or wire.HasField("reminder_chunks"):
        return entry, EntryChunks(decode_chunks(wire.state_chunks), decode_chunks(wire.reminder_chunks))
    return entry, NO_CHUNKS


def with_chunks(entry: KeyEntry, state: bytes, reminders: bytes) -> KeyEntry:
    """Complete a result of `decode_entry` with the values of its chunks. A part without chunks is passed as empty."""
    decoded = tuple(map(_decode_reminder, EntityEntry.FromString(reminders).reminders))
    return KeyEntry(state or entry.state, decoded or entry.reminders, entry.version)


def encode_chunks(chunks: Chunks) -> EntityChunks:
    """Convert a reference to chunks."""
    return EntityChunks(name=chunks.name, count=chunks.length, digest=chunks.digest)


def decode_chunks(wire: EntityChunks) -> Chunks | None:
    """Convert a reference to chunks, or return None if its field is not set."""
    return Chunks(wire.name, wire.count, wire.digest) if wire.count else None


def encode_outbox(events: Iterable[OutgoingEvent]) -> bytes:
    """Serialize a record that has only outgoing events."""
    wire = EntityPartition()
    for subject, frame in events:
        wire.outbox.add(subject=subject, frame=frame)
    return wire.SerializeToString()


def decode_outbox(wire: EntityPartition) -> list[OutgoingEvent]:
    """Return the outgoing events in a record."""
    return [OutgoingEvent(each.subject, each.frame) for each in wire.outbox]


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
        if each.final_for is not None:
            added.final_for = each.final_for
    return page.SerializeToString()


def decode_receipts(value: bytes) -> list[Receipt]:
    """Parse the result of `encode_receipts`. Raises `DecodeError`."""
    page = ReceiptPage.FromString(value)
    return [_receipt(each) for each in page.receipts]


def _receipt(wire: ReceiptPage.Receipt) -> Receipt:
    final_for = wire.final_for if wire.HasField("final_for") else None
    return Receipt(wire.digest, wire.content, wire.reply, wire.failed, wire.parts, final_for=final_for)


def reminder_message(reminder: Reminder | EntityReminder) -> tuple[str, bytes]:
    """Return the type name and the payload of a reminder's message."""
    frame = Frame.FromString(reminder.frame)
    return frame.type, frame.payloads[0]

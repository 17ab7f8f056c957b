"""Adds and removes the pending reminders of a key's entry. Does no I/O."""

from __future__ import annotations

from dataclasses import dataclass

from google.protobuf.message import Message

from ..messaging._encoding._idempotency import derived_id
from ..messaging._encoding._serialization import decode_frame, encode_frame
from ._model import KeyEntry, Reminder


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingReminder:
    """A value of `EntityContext.reminders`.

    Attributes:
        due_s: When the reminder is due next, as a Unix timestamp.
        message: A copy of its message, or None if the class has no `@reminder` for that type.
        every_s: The interval of a series, or None.
        cron: The cron expression of a series, or None.
        timezone: The name of that expression's time zone, or None.
    """

    due_s: float
    message: Message | None
    every_s: float | None
    cron: str | None
    timezone: str | None


def with_reminder(entry: KeyEntry, reminder: Reminder) -> KeyEntry:
    """Add a reminder behind all reminders that are not due later."""
    return entry.with_reminders(sorted((*entry.reminders, reminder), key=lambda each: each.due_s))


def after_first_reminder(entry: KeyEntry) -> KeyEntry:
    """Remove the earliest reminder. If it belongs to a series, add the next occurrence, which has its own id."""
    first = entry.reminders[0]
    rest = entry.with_reminders(entry.reminders[1:])
    if first.series is None:
        return rest
    frame = decode_frame(first.frame)
    frame.stable_id = derived_id(first.series.id, first.series.next_s.hex().encode())
    return with_reminder(rest, Reminder(first.series.next_s, first.name, encode_frame(frame), first.series))


def counted_until_s(entry: KeyEntry, name: str) -> float:
    """Return the time up to which the series of this name has caused calls, or 0."""
    return next((each.series.counted_s for each in entry.reminders if each.name == name and each.series), 0.0)

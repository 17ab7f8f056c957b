"""Adds and removes the pending reminders of a key's entry. Does no I/O."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from google.protobuf.message import DecodeError, Message

from ..declared._sender_conflicts import ConflictingDeclaration, parse_identified
from ..messaging._encoding._idempotency import derived_id
from ..messaging._encoding._serialization import decode_frame, encode_frame, full_name
from ._codec import reminder_message
from ._model import KeyEntry, Reminder, Schedule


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


def without_reminders(entry: KeyEntry, name: str | None, time_s: float) -> KeyEntry:
    """Cancel the reminders of one name, or all reminders if `name` is None.

    A call can cover occurrences beyond the key's time, and its handler or a later one can cancel the series and set it
    again. A tombstone therefore stays until the key's time has caught up, so that no occurrence counts twice.
    """
    rest = entry.with_reminders(each for each in entry.reminders if name not in (None, each.name))
    for each in entry.reminders:
        if name in (None, each.name) and each.series is not None and each.series.counted_s > time_s:
            ended = each.series._replace(next_s=inf)
            rest = with_reminder(rest, Reminder(ended.counted_s, each.name, each.frame, ended))
    return rest


def has_series(entry: KeyEntry, name: str, message: Message, schedule: Schedule, *, has_start: bool) -> bool:
    """Return whether this series is already running. The start of an interval counts only if the caller chose it."""
    for each in entry.reminders:
        if each.name == name and each.series is not None and not each.cancelled:
            running = each.series.schedule if has_start else each.series.schedule._replace(start_s=schedule.start_s)
            type_name, payload = reminder_message(each)
            return running == schedule and type_name == full_name(message) and _reads_as(payload, message)
    return False


def _reads_as(payload: bytes, message: Message) -> bool:
    try:
        return parse_identified(type(message), payload) == message
    except ConflictingDeclaration, DecodeError:
        return False


def counted_until_s(entry: KeyEntry, name: str, schedule: Schedule, *, has_first_call: bool) -> float:
    """Return the time that a new series must skip, because the calls of the series before it have covered that time.

    Args:
        has_first_call: Whether the caller has chosen the time of the first call. With another interval, that call is
            new work, such as the first monthly bill after a trial with daily calls.
    """
    old = next((each.series for each in entry.reminders if each.name == name and each.series), None)
    if old is None or (has_first_call and old.schedule.every_s != schedule.every_s):
        return 0.0
    return old.counted_s

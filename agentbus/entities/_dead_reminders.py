"""Lets a key cancel a reminder that has become a dead letter. Does no I/O.

The reminder stays in the key's entry, without its message, and is never due. Cancelling it, replacing it and deleting
the key therefore work as usual. A retried letter runs only if the entry still has the reminder. A series leaves one
such reminder for each failed call, beside its pending occurrence.
"""

from __future__ import annotations

from collections import Counter
from math import inf

from ..messaging._encoding._serialization import Frame, decode_frame, encode_frame
from ._model import MAX_REMINDERS, KeyEntry, Reminder

KEPT_HEADER = "Agentbus-Entity-Reminder-Kept"
"""Marks the letters that follow this rule. A letter that an earlier agentbus has stored without it always runs."""


def with_dead_reminder(entry: KeyEntry, reminder: Reminder) -> KeyEntry:
    """Add a dead reminder. Beyond `MAX_REMINDERS` of them, the name with the most loses its oldest one."""
    frame = decode_frame(reminder.frame)
    stub = Frame(frame.type, frame.source, 0, 0, 0, 0, [b""])
    stub.stable_id = frame.stable_id
    pending = [each for each in entry.reminders if not each.dead]
    added = Reminder(inf, reminder.name, encode_frame(stub), occurrences=reminder.occurrences)
    dead = [*entry.reminders[len(pending) :], added]
    if len(dead) > MAX_REMINDERS:  # A series that fails each minute must not displace a failed monthly bill.
        ((name, _),) = Counter(each.name for each in dead).most_common(1)
        dead.remove(next(each for each in dead if each.name == name))
    return entry.with_reminders((*pending, *dead))


def find_dead_reminder(entry: KeyEntry, stable_id: bytes) -> Reminder | None:
    """Return the reminder of a retried letter, or None if it was cancelled."""
    dead = (each for each in entry.reminders if each.dead)
    return next((each for each in dead if decode_frame(each.frame).stable_id == stable_id), None)

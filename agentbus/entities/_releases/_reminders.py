"""Refuses a release that would misread pending reminders, which have no conversion.

Unlike a state, a reminder is short-lived. A change is therefore harmless if no pending reminder has the affected
values.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from google.protobuf.message import DecodeError, Message

from ...errors import SchemaMismatch
from ...messaging._encoding._serialization import full_name
from ...storage._declarations import Refusal
from .._codec import EntityTypes, reminder_message
from .._model import key_of
from .._store import EntityStore
from ._conversion import has_unknown_fields
from ._fields import described_fields, message_changes

MAX_KEYS = 1000
"""If the index of reminders has more keys, one of the unread keys is assumed to be affected."""


async def misread_reminders(store: EntityStore, record: EntityTypes, kinds: Sequence[type[Message]]) -> Refusal | None:
    """Compare the classes of reminders with those of the last recorded release."""
    for kind in kinds:
        if (change := _change(record, kind)) is not None and await _is_pending(store, kind):
            return Refusal(
                f"reminders of {full_name(kind)} are pending, and {change.cause}",
                f"{change.remedy} Alternatively, add a new class of reminders, and keep the old class and its method.",
            )
    return None


def _change(record: EntityTypes, kind: type[Message]) -> Refusal | None:
    stored = described_fields(record.files, full_name(kind))
    return next((change for _, change in message_changes(stored, kind.DESCRIPTOR)), None)


async def _is_pending(store: EntityStore, kind: type[Message]) -> bool:
    """Return whether a pending reminder has a value that its class cannot read."""
    after = 0
    for _ in range(MAX_KEYS):
        due = await store.transport.after(store.bucket.name, store.bucket.pattern("due.*.*"), after)
        if due is None:
            return False
        after = due.sequence
        if due.body:
            entry = await store.entries.read(key_of(due.subject))
            with suppress(DecodeError):
                messages = map(reminder_message, entry.reminders)
                if any(name == full_name(kind) and _loses_values(kind, payload) for name, payload in messages):
                    return True
    return True


def _loses_values(kind: type[Message], payload: bytes) -> bool:
    try:
        return has_unknown_fields(kind.FromString(payload))
    except DecodeError, SchemaMismatch:
        return True

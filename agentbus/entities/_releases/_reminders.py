"""Refuses a release that would misread pending reminders, which have no conversion.

Unlike a state, a reminder is short-lived. A change is therefore harmless if no pending reminder has the affected
values.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

from google.protobuf.message import DecodeError, Message

from ...messaging._encoding._serialization import full_name
from ...runtime._durable._codec import EventFields
from ...runtime._durable._waiting_events import misread_payload
from ...storage._declarations import Refusal
from .._codec import EntityTypes, reminder_message
from .._model import key_of
from .._store import EntityStore
from ._fields import described_fields

MAX_KEYS = 1000
"""If the index of reminders has more keys, one of the unread keys is assumed to be affected."""


async def misread_reminders(store: EntityStore, record: EntityTypes, kinds: Sequence[type[Message]]) -> Refusal | None:
    """Compare the classes of reminders with those of the recorded releases."""
    for kind in kinds:
        name = full_name(kind)
        history = record.events.get(name) or EventFields(fields=described_fields(record.files, name))
        if change := await misread_payload(history, kind.DESCRIPTOR, _pending(store, name)):
            return Refusal(
                f"reminders of {name} are pending, and {change.cause}",
                f"{change.remedy} Alternatively, add a new class of reminders, and keep the old class and its method.",
            )
    return None


async def _pending(store: EntityStore, type_name: str) -> AsyncIterator[tuple[bytes | None, float]]:
    """Yield the pending reminders of a type. Their storage times are unknown, and are given as 0."""
    after = 0
    for _ in range(MAX_KEYS):
        due = await store.transport.after(store.bucket.name, store.bucket.pattern("due.*.*"), after)
        if due is None:
            return
        after = due.sequence
        if due.body:
            entry = await store.entries.read(key_of(due.subject))
            with suppress(DecodeError):
                for name, payload in map(reminder_message, entry.reminders):
                    if name == type_name:
                        yield payload, 0.0
    yield None, 0.0

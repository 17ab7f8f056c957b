"""Detects a release that would misread the events of the previous release.

The publishers may already have changed too, so a difference alone causes only a warning. An entity refuses the release
if an event that is certainly waiting has a value that the new class cannot read.

The comparison cannot reveal a rename that takes two releases, or whose previous release has recorded no fields. In
these cases, a waiting event causes a warning if it has an undeclared value and also lacks a declared one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from typing import Any

from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from ..agents._agent_and_node_views import AgentView
from ..declared._descriptor_compatibility import is_repeated, map_fields
from ..errors import SchemaMismatch, Unauthorized
from ..messaging._encoding._serialization import full_name
from ..storage._declarations import Refusal
from ..transports._interface import StoredMessage
from ._codec import EntityField, EntityPartition, EntityTypes
from ._events import CommittedJob
from ._releases._fields import message_changes
from ._store import EntityStore
from ._type_entries import is_event, patterns_of, type_of

MAX_EVENTS = 100
"""For each pattern, only this many blocked keys and this many unread events are examined."""
_MISREAD = "this release may misread waiting events, and the events of older publishers"
_MISREAD_REQUESTS = "this release may misread the requests of unfinished turns, and the requests of older callers"


def warn_of_changed_event(
    host: AgentView, stored: Sequence[EntityField], kind: type[Message], *, is_request: bool = False
) -> None:
    """Log a warning if a class may misread the events or requests that were sent with the `stored` fields."""
    if changes := [change for _, change in message_changes(stored, kind.DESCRIPTOR)]:
        host.log.warning(
            _MISREAD_REQUESTS if is_request else _MISREAD,
            type=full_name(kind),
            cause=changes[0].cause,
            remedy=changes[0].remedy,
        )


async def misread_events(
    host: AgentView, store: EntityStore, record: EntityTypes, partitions: Sequence[EntityPartition], kind: type[Message]
) -> Refusal | None:
    """Return a refusal if a waiting event would lose a value."""
    name = full_name(kind)
    changes = list(message_changes(record.events[name].fields, kind.DESCRIPTOR))
    async for message in _waiting_messages(host, store, record, partitions, kind):
        for field, change in changes:
            if _is_unknown(message, field.numbers):
                return Refusal(
                    f"events of {name} are waiting, and {change.cause}",
                    f"{change.remedy} Alternatively, let the previous release finish these events first.",
                )
    return None


async def warn_of_unread_values(
    host: AgentView, store: EntityStore, record: EntityTypes, partitions: Sequence[EntityPartition], kind: type[Message]
) -> None:
    """Log a warning if a waiting event looks as if one of its fields was renamed."""
    async for message in _waiting_messages(host, store, record, partitions, kind):
        if found := next(_possible_renames(message), None):
            number, empty = found
            host.log.warning(
                _MISREAD,
                type=full_name(kind),
                cause=f"a waiting event has a value in the undeclared field {number}, and none in {', '.join(empty)}",
                remedy=f"If you have renamed the field, keep its number with `field(number={number})` or in the .proto "
                "file, and check the states of the keys that had waiting events.",
            )
            return


def _possible_renames(message: Any) -> Iterator[tuple[int, list[str]]]:
    """Yield the number of each unparsed value that has empty fields beside it, with the names of those fields."""
    values = dict(message.ListFields())
    if empty := [each.name for each in message.DESCRIPTOR.fields if each not in values]:
        unknown: Any = UnknownFieldSet(message)
        yield from ((each.field_number, empty) for each in unknown)
    for field, value in values.items():
        if field.message_type is not None and not map_fields(field):
            for part in value if is_repeated(field) else [value]:
                yield from _possible_renames(part)


async def _waiting_messages(
    host: AgentView, store: EntityStore, record: EntityTypes, partitions: Sequence[EntityPartition], kind: type[Message]
) -> AsyncIterator[Message]:
    name = full_name(kind)
    entries = [each for each in record.types if is_event(each) and type_of(each) == name]
    for pattern in sorted({pattern for entry in entries for pattern in patterns_of(entry, host.port.bus.subjects)}):
        async for event in _waiting_events(store, pattern, partitions):
            with suppress(DecodeError, SchemaMismatch):  # The event will become a dead letter, which keeps its values.
                yield kind.FromString(_payload(host, event, name))


async def _waiting_events(
    store: EntityStore, pattern: str, partitions: Sequence[EntityPartition]
) -> AsyncIterator[StoredMessage]:
    """Yield the first event of each unfinished key, and the events that no partition has read."""
    unfinished = sorted({key.first for each in partitions for key in each.open if key.first})
    for sequence in unfinished[:MAX_EVENTS]:
        event = await store.transport.after(store.streams.log, pattern, sequence - 1)
        if event is not None and event.sequence == sequence:
            yield event
    after = max((each.position for each in partitions), default=0)
    for _ in range(MAX_EVENTS):
        event = await store.transport.after(store.streams.log, pattern, after)
        if event is None:
            return
        after = event.sequence
        yield event


def _payload(host: AgentView, event: StoredMessage, name: str) -> bytes:
    """Return an event's protobuf payload. An invalid, large or JSON event proves nothing, and gives no bytes."""
    job = CommittedJob(event.subject, event.body, event.headers, event.sequence, event.time_s)
    try:
        inbound = host.port.bus.reading.decode_stored(job, name)
    except SchemaMismatch, Unauthorized:
        return b""
    return inbound.frame.payloads[0] if inbound.frame.type == name and inbound.foreign != "json" else b""


def _is_unknown(message: Any, numbers: Sequence[int]) -> bool:
    """Return whether a message has an unparsed value at a path of field numbers. Maps are not examined."""
    field = message.DESCRIPTOR.fields_by_number.get(numbers[0])
    if len(numbers) == 1 or field is None or field.message_type is None or map_fields(field):
        unknown: Any = UnknownFieldSet(message)
        return any(each.field_number == numbers[0] for each in unknown)
    values = [value for each, value in message.ListFields() if each.number == field.number]
    parts = values[0] if values and is_repeated(field) else values
    return any(_is_unknown(part, numbers[1:]) for part in parts)

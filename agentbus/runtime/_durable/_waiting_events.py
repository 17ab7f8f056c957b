"""Reads the events that wait in the log, so that a starting release can examine them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Any, cast

from ... import _upward as upward
from ...errors import NotYetTrusted, SchemaMismatch, Unauthorized
from ...messaging._bus import Bus
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._durable._finished_pages import FinishedPage, page_subject
from ...transports._interface import Headers, Inspecting, Job, StoredMessage, Transport
from ...transports._stream_specs import DetailedPosition, NoConsumer
from ._codec import EventFields
from ._field_history import FieldChanges, suspected_rename

UNRECORDED_EVENTS = 1000
"""Without a history, only this many events are examined."""


@dataclass(frozen=True, slots=True)
class _UndeliveredEvent:
    """The part of a `Job` that decoding needs."""

    subject: str
    body: bytes
    headers: Headers | None
    stored_s: float


async def position_of(transport: Transport, log: str, consumer: str) -> DetailedPosition | None:
    """Return the position of a consumer, or None if it does not exist or the transport cannot report it."""
    with suppress(NoConsumer):
        if isinstance(transport, Inspecting):
            position = await transport.consumer_position(log, consumer)
            return position if isinstance(position, DetailedPosition) else None
    return None


def settled_sequence(position: DetailedPosition) -> int:
    """Return the sequence number up to which a consumer has finished all events."""
    return position.settled_up_to if position.unsettled else position.reached


async def has_events(transport: Transport, log: str, patterns: Iterable[str], after: int, until: int) -> bool:
    """Return whether the log has a matching event after one sequence number, and up to another."""
    for pattern in patterns:
        if (event := await transport.after(log, pattern, after)) is not None and event.sequence <= until:
            return True
    return False


async def events_after(
    transport: Transport, log: str, patterns: Iterable[str], after: int, until_s: float = inf
) -> AsyncIterator[StoredMessage]:
    """Yield the events of each pattern. Events that arrive meanwhile are left out, so that the search ends."""
    for pattern in patterns:
        last = await transport.last(log, pattern)
        sequence = after
        while last is not None and sequence < last.sequence:
            event = await transport.after(log, pattern, sequence)
            if event is None or event.time_s > until_s:
                break
            sequence = event.sequence
            yield event


async def unfinished_events(
    bus: Bus, streams: DurableStreams, consumer: str, position: DetailedPosition, until_s: float = inf
) -> AsyncIterator[StoredMessage]:
    """Yield the events that a consumer has not finished, and perhaps some that it has just finished."""
    finished: set[int] = set()
    if position.unsettled:
        pages = [page_subject(bus.subjects.realm, consumer=consumer)]
        async for stored in events_after(bus.transport, streams.seen, pages, 0):
            if (page := FinishedPage.decode(stored.body)).created == position.created:
                finished.update(page.sequences)
    async for event in events_after(bus.transport, streams.log, position.filters, settled_sequence(position), until_s):
        if event.sequence not in finished:
            yield event


def payload_of(bus: Bus, event: StoredMessage, type_name: str) -> bytes | None:
    """Return an event's protobuf payload, or None if it cannot be read yet, because it is large or not yet trusted.

    An invalid event becomes a dead letter, and JSON has names instead of numbers. Both give no bytes.
    """
    job = _UndeliveredEvent(event.subject, event.body, event.headers, event.time_s)
    try:
        inbound = bus.reading.decode_stored(cast("Job", job), type_name)
    except NotYetTrusted:
        return None
    except SchemaMismatch, Unauthorized:
        return b""
    if inbound.foreign == "json":
        return b""
    return inbound.frame.payloads[0] if inbound.frame.type == type_name else None


async def misread_payload(
    history: EventFields | None, descriptor: Any, payloads: AsyncIterator[tuple[bytes | None, float]]
) -> upward.Refusal | None:
    """Return why a class would misread one of these payloads, each with its storage time.

    The payloads are read only if there is a conflict, or no history.
    """
    if history is None:
        count = 0
        async for payload, _ in payloads:
            count += 1
            if (refusal := suspected_rename(descriptor, payload or b"")) or count == UNRECORDED_EVENTS:
                return refusal
    elif changes := FieldChanges(history, descriptor):
        async for payload, stored_s in payloads:
            if refusal := changes.misread(payload, stored_s):
                return refusal
    return None


def while_waiting(subject: str, refusal: upward.Refusal | None) -> upward.Refusal | None:
    """Complete the refusal of a change. `subject` is a clause that says what is waiting."""
    if refusal is None:
        return None
    remedy = f"{refusal.remedy} Alternatively, let the previous release finish this work first."
    return upward.Refusal(f"{subject}, and {refusal.cause}", remedy)

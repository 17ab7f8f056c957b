"""Moves the payload of an event above the broker's limit into the content stream, as `Port.store_large` does.

This happens just before the event is sent. A payload without an event is removed in time, so one that was stored before
the commit could be gone when the next holder sends its event.
"""

from __future__ import annotations

from .._support._storage_defaults import STORAGE_S
from ..messaging._encoding._serialization import LARGE_TYPE, LargeMessage, decode_frame, encode_frame, serialize
from ..messaging._ports._sending_port import Port
from ._model import OutgoingEvent

HEADER_BYTES = 1024
"""The room for the headers of a batch, and for those that a site's outbox adds."""


def is_large(port: Port, event: OutgoingEvent) -> bool:
    """Return whether an event does not fit into one message of the log."""
    limit = port.bus.transport.max_payload
    if len(event.frame) <= limit // 2:
        return False
    sealing = port.bus.guard.overhead if port.bus.guard else 0
    return event.size + sealing + HEADER_BYTES > limit


async def store_payload(port: Port, event: OutgoingEvent) -> tuple[OutgoingEvent, LargeMessage]:
    """Return the event that replaces a large event, and the reference in it. Raises the errors of the storage."""
    departures = port.bus.departures
    assert departures is not None
    frame = decode_frame(event.frame)
    reference = await departures.keep(frame.type, frame.payloads[0], STORAGE_S, hops=frame.hops)
    reference.declaration = frame.declaration
    frame.type = LARGE_TYPE
    frame.declaration = b""
    frame.payloads = [serialize(reference)]
    return OutgoingEvent(event.subject, encode_frame(frame)), reference

"""Reads the messages that a timeline shows from the realm's log, and parses them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, cast

from google.protobuf import descriptor_pool, json_format
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from ...errors import ContentFailed, PayloadTooLarge, SchemaMismatch, Unauthorized
from ...messaging._bus import Bus
from ...messaging._durable._durable_streams import log_spec
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import LARGE_TYPE
from ...transports._interface import Headers, Job, StoredMessage, StreamLimits

type Pools = Sequence[descriptor_pool.DescriptorPool]
"""The types that an agent has described. They take precedence over the types that this process has imported."""


def log_name(bus: Bus) -> str:
    """Return the name of the stream of durable events."""
    return log_spec(bus.subjects.realm, StreamLimits()).name


def pool_of(files: bytes) -> descriptor_pool.DescriptorPool:
    """Return the usable types of a serialized `FileDescriptorSet`."""
    pool: Any = descriptor_pool.DescriptorPool()
    with suppress(DecodeError, TypeError):
        for file in FileDescriptorSet.FromString(files).file:
            pool.Add(file)
    return pool


class UnparsedMessage(bytes):
    """The payload of a message that could not be parsed. `type` is its full name, or is empty if nobody knows it."""

    type: str = ""


def parse_message(kind: str, payload: bytes, pools: Pools = (), *, is_json: bool = False) -> Message | bytes:
    """Return a message, or else its payload if the type is unknown or does not fit."""
    for pool in cast("Sequence[Any]", (*pools, descriptor_pool.Default())):
        with suppress(KeyError, DecodeError, json_format.ParseError, UnicodeError):
            message = GetMessageClass(pool.FindMessageTypeByName(kind))
            return json_format.Parse(payload, message()) if is_json else message.FromString(payload)
    unparsed = UnparsedMessage(payload)
    unparsed.type = kind
    return unparsed


@dataclass(slots=True)
class _ReadEvent:
    """The fields of a `Job` that the decoder needs. Nobody acknowledges an event that is only read."""

    subject: str
    body: bytes
    headers: Headers | None
    sequence: int
    stored_s: float
    attempt: int = 1


async def open_event(bus: Bus, stored: StoredMessage, kind: str) -> Inbound | None:
    """Decode and verify an event of the log. Return None if a handler would not receive it."""
    job = cast("Job", _ReadEvent(stored.subject, stored.body, stored.headers, stored.sequence, stored.time_s))
    try:
        inbound = bus.reading.decode_stored(job, kind)
        if inbound.frame.type == LARGE_TYPE and bus.arrivals is not None:
            return await bus.arrivals.stored(inbound, kind)
    except SchemaMismatch, Unauthorized, ContentFailed, PayloadTooLarge, DecodeError:
        return None
    return inbound


async def position_at(bus: Bus, subject: str, time_s: float) -> int:
    """Return a position in the log after which the next event on a subject is the first one from a given time on."""
    log = log_name(bus)
    last = await bus.transport.last(log, subject)
    low = 0
    high = 0 if last is None else last.sequence
    while low < high:
        middle = (low + high) // 2
        found = await bus.transport.after(log, subject, middle)
        if found is None or found.time_s >= time_s:
            high = middle
        else:
            low = found.sequence
    return low

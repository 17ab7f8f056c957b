"""List all dead letters of a realm, one page at a time, and format their events."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple, cast

from google.protobuf.descriptor_pool import Default, DescriptorPool
from google.protobuf.empty_pb2 import Empty
from google.protobuf.json_format import Error as ProtobufJsonError
from google.protobuf.json_format import MessageToJson
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.unknown_fields import UnknownFieldSet

from .._support._subjects import type_name
from ..declared._type_description_replies import DescribeTypes, TypeDescriptions
from ..errors import AgentBusError
from ..messaging._durable._dead_letters import DeadLetter
from ..messaging._durable._letter_copies import identity_of
from ..messaging._encoding._inbound_message import is_json
from ..messaging._encoding._serialization import LARGE_TYPE, SEALED, Frame, decode_frame
from ..runtime._node import Node
from ..transports._interface import Inspecting, StreamState
from ..transports.nats._jetstream import STREAM_MISSING, ApiError

PAGE = 256
"""The number of dead letters per read. It is limited because each letter contains its event."""
DESCRIBE_S = 1.0
"""Seconds to wait for an agent to describe a type."""
MAX_VALUES = 100
VALUE_LENGTH = 200
MAX_DEPTH = 8


class Payload(NamedTuple):
    """A serialized message. It has the same fields as a call that waits for approval, so one function formats both."""

    type: str
    payload: bytes
    payload_size: int


async def all_letters(node: Node, *, after: int = 0) -> AsyncIterator[DeadLetter]:
    """Yield the letters with numbers above `after`, oldest first."""
    listed: set[bytes] = set()  # A copy of a letter can be on a later page.
    while page := await node.dead_letters.ls(after=after, at_most=PAGE):
        for letter in page:
            if (identity := identity_of(letter)) not in listed:
                listed.add(identity)
                yield letter
        after = page[-1].number


async def dead_letter_state(node: Node) -> StreamState | None:
    """Return the state of the stream of dead letters, or None if the realm has no such stream yet."""
    assert isinstance(node.transport, Inspecting)
    try:
        return await node.transport.stream_state(node.streams.dead)
    except ApiError as error:
        if error.number != STREAM_MISSING:
            raise
        return None


def error_type_of(letter: DeadLetter) -> str:
    """Return the name of the exception's class."""
    return letter.reason.partition(":")[0]


async def payload_text(node: Node, letter: DeadLetter, show_bytes: Callable[[Payload], str]) -> str:
    """Format the event of a letter. Signatures are not checked, because an invalid signature also causes a letter.

    Args:
        show_bytes: Formats a message whose type neither this process nor the letter's agent can describe.
    """
    payload = _payload_of(letter)
    if isinstance(payload, str):
        return payload
    with suppress(AgentBusError, DecodeError, ProtobufJsonError, KeyError, TypeError, ValueError):
        pool = await _pool_with(node, payload.type, letter.behavior.partition(".")[0])
        message = GetMessageClass(pool.FindMessageTypeByName(payload.type)).FromString(payload.payload)
        if not len(UnknownFieldSet(message)):
            return MessageToJson(message, preserving_proto_field_name=True, descriptor_pool=pool, ensure_ascii=False)
    return show_bytes(payload)


def payload_values(letter: DeadLetter) -> list[str]:
    """Return the first strings and integers in the event of a letter, for a search. This needs no type."""
    payload = _payload_of(letter)
    values: Iterator[str] = iter(())
    if isinstance(payload, Payload):
        values = _field_values(payload.payload, MAX_DEPTH)
    else:
        with suppress(ValueError, RecursionError):
            values = _json_values(json.loads(payload), MAX_DEPTH)
    return [each[:VALUE_LENGTH] for each in islice(values, MAX_VALUES)]


def _field_values(message: bytes, depth: int) -> Iterator[str]:
    """Without the type, printable bytes count as a string, and all other bytes as a nested message."""
    with suppress(DecodeError):
        for field in cast("list[Any]", UnknownFieldSet(Empty.FromString(message))):
            if field.wire_type == 0:
                yield str(field.data)
            elif isinstance(field.data, bytes):
                text = field.data[: 4 * VALUE_LENGTH].decode(errors="replace")[:VALUE_LENGTH]
                if min(text, default=" ") >= " " and "\N{REPLACEMENT CHARACTER}" not in text:
                    yield text
                elif depth and (nested := list(islice(_field_values(field.data, depth - 1), MAX_VALUES))):
                    yield from nested
                elif "\N{REPLACEMENT CHARACTER}" not in text:  # a string with several lines
                    yield text


def _json_values(value: Any, depth: int) -> Iterator[str]:
    if isinstance(value, str | int):
        yield str(value)
    elif depth and isinstance(value, dict | list):
        for each in cast("list[Any]", value.values() if isinstance(value, dict) else value):
            yield from _json_values(each, depth - 1)


def _payload_of(letter: DeadLetter) -> Payload | str:
    """Return the event of a letter, or its JSON, or a sentence that says why the event is not available."""
    body = letter.body
    if body[:1] != b"\x00":
        if is_json(letter.headers):
            return body.decode(errors="replace")
        return Payload(type_name("".join(letter.subject.split(".")[2:3])), body, len(body))
    try:
        frame = _frame(body)
    except AgentBusError as error:
        return f"({error}; {len(body):,} bytes)"
    if frame.type == LARGE_TYPE:
        return "(The event exceeds the broker's size limit. Its content is stored with the letter, but not shown.)"
    content = b"".join(frame.payloads[:1])
    return Payload(frame.type, content, len(content))


async def _pool_with(node: Node, kind: str, agent: str) -> DescriptorPool:
    """Return the types as the agent describes them, or this process's types if the agent does not answer."""
    try:
        answer = await node.request(DescribeTypes(types=[kind]), TypeDescriptions, to=agent, timeout_s=DESCRIBE_S)
    except AgentBusError:
        return Default()
    pool = DescriptorPool()
    for file in answer.files.file:
        pool.Add(file)
    return pool


def _frame(body: bytes) -> Frame:
    if body[:2] != SEALED:
        return decode_frame(body[2:])
    from ..security._signed_frame_format import parsed  # This needs the extra ``security``.

    return decode_frame(body[2 + parsed(body[2:])[1] :])

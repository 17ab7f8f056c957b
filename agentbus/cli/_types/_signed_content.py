"""Format a message that a person signs. In contrast to the other commands' output, nothing is shortened or left out."""

from __future__ import annotations

import math
import struct
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple, cast

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from agentbus._text._terminal_escaping import printable
from agentbus.errors import SchemaMismatch

from ._message_decoding import DecodedMessage, Field, Fields
from ._message_type_registry import KnownTypes


class SignedContent(NamedTuple):
    """A whole message, for JSON output and as one line of text."""

    value: dict[str, Any]
    text: str


def signed_content(name: str, payload: bytes, known: KnownTypes) -> SignedContent:
    """Decode a message of the named type. If the type does not cover all fields, the fields are listed by number."""
    if known.get(name) is None:
        return _by_numbers(name, payload, f"type {name} is not known here" if name else "its type is not known here")
    try:
        decoded = DecodedMessage(subject="", type=name, message=known.read(name, payload), body=payload)
    except SchemaMismatch as error:
        return _by_numbers(name, payload, str(error))
    if known.lacks(name, payload):
        return _by_numbers(name, payload, f"it has fields that the local version of {name} lacks")
    if known.reads_all(name):
        return SignedContent(decoded.as_json(), decoded.as_text())
    value, text = _by_numbers(name, payload, "an Any may hide fields, so all fields follow")
    return SignedContent(value | decoded.as_json(), f"{decoded.as_text()} {text}")


def _by_numbers(name: str, payload: bytes, note: str) -> SignedContent:
    """Show all fields by their numbers, or all bytes if the payload has no such fields."""
    fields: Fields | None = None
    with suppress(DecodeError):
        found = cast("Iterable[Any]", UnknownFieldSet(Empty.FromString(payload)))
        fields = [_field(each.field_number, each.wire_type, each.data) for each in found]
    decoded = DecodedMessage(subject="", type=name, note=note, fields=fields, body=payload)
    text = decoded.as_text() if fields else f"({note}; {len(payload)} bytes) {payload.hex()}".rstrip()
    return SignedContent(decoded.as_json() | {"hex": payload.hex()}, text)


def _field(number: int, wire_type: int, data: Any) -> Field:
    match wire_type:
        case 0:
            return number, "varint", data
        case 1 | 5:
            kind, code, size = ("fixed64", "<d", 8) if wire_type == 1 else ("fixed32", "<f", 4)
            value = struct.unpack(code, data.to_bytes(size, "little"))[0]
            return number, kind, value if math.isfinite(value) else f"{value} ({data:#x})"
        case 2:
            with suppress(UnicodeDecodeError):
                if printable(text := data.decode()) == text:
                    return number, "text", text
            return number, "bytes", data.hex()
        case _:
            raise DecodeError("a group cannot be shown as a field")

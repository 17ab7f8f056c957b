"""Parses a declared message that may have been written when one of its fields had another type.

The number of a field depends only on its name, so ``price: int`` and ``price: float`` share a number. protobuf treats
a value with the wrong wire type as an unknown field, and the field reads as zero.

Parsing therefore has two steps. A message is returned at once unless an unknown field has a declared number. Otherwise
its bytes are compared with the descriptor: a number is converted between `int` and `float` if that is exact, and any
other conflict raises an error. The conversion rewrites the bytes, so that the old value does not travel on as an
unknown field.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Container
from typing import Any

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from ..errors import SchemaMismatch
from ._descriptor_compatibility import TIMESTAMP, is_repeated
from ._merged_view import MergedView, UnknownFields
from ._wire_format import FIXED32, FIXED64, GROUP, LENGTH, VARINT, read_varint, varint, wire_fields

_WIRE_TYPES: dict[int, int] = {
    **dict.fromkeys((Field.TYPE_DOUBLE, Field.TYPE_FIXED64, Field.TYPE_SFIXED64), FIXED64),
    **dict.fromkeys((Field.TYPE_STRING, Field.TYPE_BYTES, Field.TYPE_MESSAGE), LENGTH),
    **dict.fromkeys((Field.TYPE_FLOAT, Field.TYPE_FIXED32, Field.TYPE_SFIXED32), FIXED32),
    Field.TYPE_GROUP: GROUP,
}
"""The wire type of each field type that is not a varint."""
_STORED_AS = {
    VARINT: "an integer, a bool or an enum",
    FIXED64: "a float",
    LENGTH: "a string, bytes, a list or a message",
    FIXED32: "a 32-bit number",
}
_warned: set[str] = set()


class ChangedType(SchemaMismatch, DecodeError):
    """A value was written with another type than its field has. Callers of protobuf expect a `DecodeError`."""


def check_when_parsing(kind: Any, *, nested: bool) -> None:
    """Replace the parsing methods of a declared class. `nested` says whether it has message fields or maps."""
    # Take protobuf's own methods now. On an instance, each would pass through the Python hooks of `_field_access`,
    # which cost more than the parsing itself.
    new, initialize, merge = kind.__new__, kind.__init__, kind.MergeFromString
    view = MergedView(kind.DESCRIPTOR)

    def from_string(data: bytes) -> Message:
        message = new(kind)
        initialize(message)
        merge(message, data)
        if not nested and not ((own := UnknownFieldSet(message)) and _has_any(kind.DESCRIPTOR, own)):
            return message
        if not (unknown := view.unknown_fields(data)):
            return message
        for each in unknown:
            if each.path != kind.DESCRIPTOR.full_name and not each.has_declared and not _is_conflict(each):
                _warn_of_empty_message(each.descriptor.full_name, each.path)
        if not any(map(_is_conflict, unknown)):
            view.accept(unknown)
            return message
        message.Clear()
        merge(message, _converted(kind.DESCRIPTOR, bytes(data), kind.DESCRIPTOR.full_name))
        return message

    def merge_from_string(self: Message, data: bytes) -> int:
        merge(self, from_string(data).SerializePartialToString())
        return len(data)

    kind.FromString = staticmethod(from_string)
    kind.MergeFromString = merge_from_string
    kind.ParseFromString = _parse_from_string


def _parse_from_string(self: Message, data: bytes) -> int:
    self.Clear()
    return self.MergeFromString(data)


def _has_any(descriptor: Any, unknown: Any) -> bool:
    return any(each.field_number in descriptor.fields_by_number for each in unknown)


def _is_conflict(unknown: UnknownFields) -> bool:
    declared = unknown.descriptor.fields_by_number
    return _never_gains_fields(unknown.descriptor) or any(number in declared for number in unknown.wire_types)


def _never_gains_fields(descriptor: Any) -> bool:
    return descriptor.full_name == TIMESTAMP or descriptor.GetOptions().map_entry


def _converted(descriptor: Any, data: bytes, path: str) -> bytes:
    """Return the bytes of a message with every value in the wire type of its field. Raises `ChangedType`."""
    pieces: list[bytes] = []
    for number, wire_type, value, whole in wire_fields(data):
        field = descriptor.fields_by_number.get(number)
        if field is None:
            if _never_gains_fields(descriptor):
                raise _conflict(path, "another kind of message or a string")
            pieces.append(whole)
        else:
            pieces.append(_converted_field(field, wire_type, value, f"{path}.{field.name}") or whole)
    return b"".join(pieces)


def _converted_field(field: Any, wire_type: int, value: bytes, path: str) -> bytes | None:
    """Return the field's new bytes with its tag, or None if the stored bytes are right."""
    expected = _WIRE_TYPES.get(field.type, VARINT)
    tag = varint(field.number << 3 | expected)
    if wire_type == LENGTH and field.type == Field.TYPE_MESSAGE:
        inner = _converted(field.message_type, value, path)
        return tag + varint(len(inner)) + inner
    if wire_type == expected or (wire_type == LENGTH and is_repeated(field)):
        return None
    if wire_type == VARINT and field.type == Field.TYPE_DOUBLE:
        number = read_varint(value, 0)[0]
        number -= 2**64 if number >= 2**63 else 0
        if float(number) == number:
            return tag + struct.pack("<d", number)
        raise _conflict(path, "an integer that no float can hold exactly")
    if wire_type == FIXED64 and field.type == Field.TYPE_INT64:
        real: float = struct.unpack("<d", value)[0]
        if real.is_integer() and -(2**63) <= real < 2**63:
            return tag + varint(int(real) % 2**64)
    raise _conflict(path, _STORED_AS.get(wire_type, "a group"))


def _conflict(path: str, stored_as: str) -> ChangedType:
    return ChangedType(
        f"{path} was written as {stored_as}, but the field has another type here. Restore the field's earlier type, "
        "and declare the new type under a new field name."
    )


def _warn_of_empty_message(type_name: str, path: str) -> None:
    """A newer sender that sets only new fields writes the same bytes, so this case cannot be an error."""
    if type_name not in _warned:
        _warned.add(type_name)
        logging.getLogger("agentbus").warning(
            "%s holds data, but none of the fields of %s, so it reads as empty. If the field has changed its type, "
            "restore the earlier type and declare the new type under a new field name.",
            path,
            type_name,
        )


def without_fields(descriptor: Any, data: bytes, removed: Container[tuple[str, int]]) -> bytes:
    """Delete unknown fields at any depth of a valid message. `removed` has the messages' full names and the numbers."""
    pieces: list[bytes] = []
    for number, wire_type, value, whole in wire_fields(data):
        field = descriptor.fields_by_number.get(number)
        if field is not None and wire_type == LENGTH and field.type == Field.TYPE_MESSAGE:
            inner = without_fields(field.message_type, value, removed)
            pieces.append(varint(number << 3 | LENGTH) + varint(len(inner)) + inner)
        elif field is not None or wire_type == GROUP or (descriptor.full_name, number) not in removed:
            pieces.append(whole)
    return b"".join(pieces)

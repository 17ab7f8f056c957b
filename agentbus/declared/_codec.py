"""Encodes the declaration that a sender attaches to its messages, and decodes it. Does no I/O.

A frame carries the declaration itself, and not a digest. A receiver therefore never has to ask the sender, who may be
gone by the time a durable event is read. Each nested type is listed once, and numbers that follow from names are left
out, so a typical declaration takes less than 100 bytes.
"""

from __future__ import annotations

import zlib
from functools import lru_cache
from typing import Any

from google.protobuf.message import DecodeError

from ..wire.v1.types_pb2 import Declaration, DeclaredField, DeclaredType
from ._class_parser import FOLDER, number_of
from ._field_lists import EntityField, field_type

__all__ = ["MAX_BYTES", "Declaration", "DeclaredField", "declaration_of", "decode", "encode", "field_at"]

MAX_BYTES = 64 * 1024
"""A receiver compares declarations up to this size, before and after decompression."""
GENERATED_BYTES = 512
"""The room for the types of `.proto` files. A large schema would otherwise multiply the size of every small event."""
_BUILT_IN = ("agentbus.wire.", "google.protobuf.")
"""The packages whose types are equal on all nodes."""
_RAW_DEFLATE = -15


@lru_cache(4096)
def declaration_of(kind: Any) -> bytes:
    """Return the declaration that accompanies the messages of a class. It is empty if there is nothing to compare."""
    # The sender reports a value that is no message when it serializes that value.
    return encode(kind.DESCRIPTOR) if hasattr(kind, "DESCRIPTOR") else b""


def encode(root: Any) -> bytes:
    """Like `declaration_of`, for a descriptor."""
    if root.full_name.startswith(_BUILT_IN):
        return b""
    types = _listed_types(root)
    if not types:
        return b""
    declaration = Declaration(types=types.values())
    positions = {descriptor: position for position, descriptor in enumerate(types)}
    for descriptor, listed in zip(types, declaration.types, strict=True):
        for field, entry in zip(_ordered_fields(descriptor), listed.fields, strict=True):
            if field.message_type in positions:
                entry.message = positions[field.message_type]
    return zlib.compress(declaration.SerializeToString(deterministic=True), wbits=_RAW_DEFLATE)


def _listed_types(root: Any) -> dict[Any, DeclaredType]:
    """Describe a type and the types inside it, beginning with the least nested ones."""
    types: dict[Any, DeclaredType] = {}
    room = GENERATED_BYTES
    found = [root]
    for descriptor in found:  # The list grows during the loop.
        fields = _ordered_fields(descriptor)
        described = DeclaredType(fields=map(_described, fields))
        if not _comes_from_class(descriptor):
            if described.ByteSize() > room:
                continue
            room -= described.ByteSize()
        types[descriptor] = described
        for field in fields:
            if field.message_type is not None and field.message_type not in found:
                found.append(field.message_type)
    return types


def _comes_from_class(descriptor: Any) -> bool:
    """Whether a type was declared in Python. It may have been exported to a `.proto` file since then."""
    if descriptor.GetOptions().map_entry:
        return _comes_from_class(descriptor.containing_type)
    return descriptor.file.name.startswith(FOLDER) or any(
        field.number == number_of(field.name) for field in descriptor.fields
    )


def _ordered_fields(descriptor: Any) -> list[Any]:
    return sorted(descriptor.fields, key=lambda field: field.number)


def _described(field: Any) -> DeclaredField:
    described = DeclaredField(name=field.name, type=field_type(field))
    if field.number != number_of(field.name):
        described.number = field.number
    if field.containing_oneof is not None:
        described.oneof = field.containing_oneof.index + 1
    if field.enum_type is not None:
        described.members.update({member.name: member.number for member in field.enum_type.values})
    return described


def decode(data: bytes) -> Declaration:
    """Parse the result of `encode`. Raises `DecodeError` for other bytes, and for more than `MAX_BYTES`."""
    decompressor = zlib.decompressobj(_RAW_DEFLATE)
    try:
        declaration = Declaration.FromString(decompressor.decompress(data, MAX_BYTES))
    except (zlib.error, UnicodeDecodeError) as error:
        raise DecodeError(str(error)) from None
    count = len(declaration.types)
    is_whole = decompressor.eof and not decompressor.unused_data and count > 0
    if not is_whole or any(field.message >= count for each in declaration.types for field in each.fields):
        raise DecodeError("the declaration is incomplete")
    return declaration


def field_at(parent: EntityField, field: DeclaredField) -> EntityField:
    """Return a field in the form of `fields_of`. `parent` is the field that contains it, or empty at the top."""
    return EntityField(
        numbers=[*parent.numbers, field.number or number_of(field.name)],
        path=parent.path if parent.type == "map" else f"{parent.path}.{field.name}".lstrip("."),
        type=field.type,
        oneof=str(field.oneof or ""),
        members=field.members,
    )

"""Reads a message with the fields of its sender's declaration, so that an error can show it. Does no I/O."""

from __future__ import annotations

from typing import Any

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from ._class_parser import number_of
from ._codec import DeclaredField, decode
from ._field_lists import REPEATED

_SHOWN_AS = {"enum": "int32", "message": "bytes", "map": "bytes", "group": "bytes"}
"""The stand-ins for the types that a declaration does not list."""


def as_written(declaration: bytes, payload: bytes) -> Message | None:
    """Return the message, or None if it or its declaration is damaged. An enum is a number, and a map is a list."""
    file = FileDescriptorProto(name="sender.proto", package="sender")
    pool: Any = DescriptorPool()
    try:
        for position, each in enumerate(decode(declaration).types):
            file.message_type.add(name=f"Type{position}", field=map(_described, each.fields))
        pool.Add(file)
        return GetMessageClass(pool.FindMessageTypeByName("sender.Type0")).FromString(payload)
    except DecodeError, TypeError, ValueError:
        return None


def _described(field: DeclaredField) -> FieldDescriptorProto:
    element = field.type.removeprefix(REPEATED)
    is_repeated = element != field.type or element == "map"
    is_listed = field.HasField("message")
    shown = "message" if is_listed else _SHOWN_AS.get(element, element)
    return FieldDescriptorProto(
        name=field.name,
        number=field.number or number_of(field.name),
        label=FieldDescriptorProto.LABEL_REPEATED if is_repeated else FieldDescriptorProto.LABEL_OPTIONAL,
        type=FieldDescriptorProto.Type.Value(f"TYPE_{shown.upper()}"),
        type_name=f".sender.Type{field.message}" if is_listed else None,
    )

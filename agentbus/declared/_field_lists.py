"""Lists the fields of a message type, in the form in which releases record and compare them."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import Any

from google.protobuf.descriptor_pb2 import FieldDescriptorProto

from ..wire.v1.entities_pb2 import EntityField, EventFields
from ._descriptor_compatibility import is_repeated, map_fields

__all__ = ["MAX_FIELDS", "REPEATED", "EntityField", "EventFields", "field_type", "fields_of"]

MAX_FIELDS = 2000
"""Only this many fields are recorded, beginning with the least nested ones."""
REPEATED = "repeated "


def fields_of(message: Any) -> list[EntityField]:
    """Return the fields of a message's descriptor, each after the field that contains it."""
    return list(islice(_walk(message), MAX_FIELDS))


def _walk(root: Any) -> Iterator[EntityField]:
    waiting: deque[tuple[EntityField, tuple[Any, ...]]] = deque([(EntityField(), (root,))])
    while waiting:
        parent, messages = waiting.popleft()
        for field in sorted(messages[-1].fields, key=lambda each: each.number):
            # The key and the value of a map have no names of their own in `retired_fields`.
            path = parent.path if parent.type == "map" else f"{parent.path}.{field.name}".lstrip(".")
            found = EntityField(numbers=[*parent.numbers, field.number], path=path, type=field_type(field))
            if field.containing_oneof is not None:
                found.oneof = field.containing_oneof.name
            if field.enum_type is not None:
                found.members.update({each.name: each.number for each in field.enum_type.values})
            yield found
            if field.message_type is not None and field.message_type not in messages:
                waiting.append((found, (*messages, field.message_type)))


def field_type(field: Any) -> str:
    """Return the value of `EntityField.type` for a field's descriptor."""
    if map_fields(field):
        return "map"
    name = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    return REPEATED + name if is_repeated(field) else name

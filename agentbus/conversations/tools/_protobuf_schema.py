"""Protobuf messages as arguments of tools: their JSON Schema, and how they are read from JSON. Pure."""

from __future__ import annotations

from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from pydantic import GetCoreSchemaHandler, GetJsonSchemaHandler
from pydantic_core import CoreSchema, core_schema

from ...messaging._serialization import is_message_type

_INTEGERS = ("int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64", "sfixed32", "sfixed64")
_KINDS: dict[int, dict[str, Any]] = {
    **{getattr(FieldDescriptor, f"TYPE_{name.upper()}"): {"type": "integer"} for name in _INTEGERS},
    FieldDescriptor.TYPE_DOUBLE: {"type": "number"},
    FieldDescriptor.TYPE_FLOAT: {"type": "number"},
    FieldDescriptor.TYPE_BOOL: {"type": "boolean"},
    FieldDescriptor.TYPE_STRING: {"type": "string"},
    FieldDescriptor.TYPE_BYTES: {"type": "string", "contentEncoding": "base64"},
}
_KNOWN: dict[str, dict[str, Any]] = {
    "google.protobuf.Timestamp": {"type": "string", "format": "date-time"},
    "google.protobuf.Duration": {"type": "string", "description": "seconds, such as 1.5s"},
}


class _Shape:
    """Tells pydantic how a message is read and described."""

    def __init__(self, kind: type[Message]) -> None:
        self._kind = kind

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        return core_schema.no_info_plain_validator_function(self._read)

    def __get_pydantic_json_schema__(self, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        return schema_of(self._kind.DESCRIPTOR)

    def _read(self, value: Any) -> Message:
        try:
            return json_format.ParseDict(value, self._kind(), max_recursion_depth=64)
        except (json_format.ParseError, RecursionError, TypeError, AttributeError) as error:
            raise ValueError(str(error)) from None


def readable(annotation: Any) -> Any:
    """The annotation, with the message types in it marked so that pydantic can read them."""
    if is_message_type(annotation):
        return Annotated[annotation, _Shape(annotation)]
    parts = get_args(annotation)
    origin = get_origin(annotation)
    if not any(map(_has_message, parts)):
        return annotation
    inner = tuple(map(readable, parts))
    return Union[inner] if origin in (Union, UnionType) else origin[inner]  # noqa: UP007 - made of a tuple


def _has_message(annotation: Any) -> bool:
    return is_message_type(annotation) or any(map(_has_message, get_args(annotation)))


def schema_of(descriptor: Any, above: tuple[str, ...] = ()) -> dict[str, Any]:
    """The JSON Schema of a message. `above`: the types that it is part of; one that contains itself is described
    once."""
    name = descriptor.full_name
    if name.startswith("google.protobuf."):
        return dict(_KNOWN.get(name, {}))
    if name in above:
        return {"type": "object"}
    fields = {field.name: _field(field, (*above, name)) for field in descriptor.fields}
    return {"type": "object", "properties": fields, "additionalProperties": False}


def _field(field: Any, above: tuple[str, ...]) -> dict[str, Any]:
    kind = field.message_type
    if kind is not None and kind.GetOptions().map_entry:
        return {"type": "object", "additionalProperties": _field(kind.fields_by_name["value"], above)}
    if kind is not None:
        one = schema_of(kind, above)
    elif field.enum_type is not None:
        one = {"type": "string", "enum": [value.name for value in field.enum_type.values]}
    else:
        one = dict(_KINDS[field.type])
    return {"type": "array", "items": one} if _repeated(field) else one


def _repeated(field: Any) -> bool:
    repeated = getattr(field, "is_repeated", None)  # since protobuf 6.31; `label` is deprecated there
    return field.label == FieldDescriptor.LABEL_REPEATED if repeated is None else repeated

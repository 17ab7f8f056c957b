"""Converts a message to plain Python values."""

from __future__ import annotations

from base64 import b64encode
from math import isfinite
from typing import Any, cast

from google.protobuf import json_format
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import FloatValue

from ..errors import DefinitionError, SchemaMismatch
from ._descriptors import OWN_JSON_FORM, is_repeated, is_wrapper, map_fields

_EXACT = 2**53
"""Every integer up to this size is a float."""


def to_dict(message: Message) -> dict[str, Any]:
    """Return every field of a message under its Python name, including fields that have their zero value.

    Integers are `int`. An optional field, a nested message or a time that is not set is None. Times, bytes and enums
    follow protobuf's JSON mapping: an RFC 3339 string, base64, and the name of the member.

    Raises:
        DefinitionError: the argument is not a message.
        SchemaMismatch: a field has a value without a JSON form, such as a time after the year 9999.
    """
    if not isinstance(cast("object", message), Message):
        raise DefinitionError(f"to_dict takes a message, but it received a value of type {type(message).__name__}.")
    descriptor: Any = message.DESCRIPTOR
    if descriptor.full_name == "google.protobuf.Struct":
        return _json_form(message, descriptor.name)
    return {field.name: _field(message, field) for field in descriptor.fields}


def _field(message: Message, field: Any) -> Any:
    if field.has_presence and not message.HasField(field.name):
        return None
    value = getattr(message, field.name)
    if entry := map_fields(field):
        return {key: _value(entry[1], value[key]) for key in sorted(value)}
    return [_value(field, item) for item in value] if is_repeated(field) else _value(field, value)


def _value(field: Any, value: Any) -> Any:
    if (kind := field.message_type) is not None:
        if is_wrapper(kind):
            return _value(kind.fields_by_name["value"], value.value)
        return _json_form(value, field.full_name) if kind.full_name in OWN_JSON_FORM else to_dict(value)
    if field.enum_type is not None:
        member = field.enum_type.values_by_number.get(value)
        return int(value) if member is None else member.name  # a newer sender may know more members
    if field.type == field.TYPE_BYTES:
        return b64encode(value).decode()
    if field.type == field.TYPE_FLOAT and isfinite(value):
        return json_format.MessageToDict(FloatValue(value=value))  # 0.1 instead of 0.10000000149011612
    return value


def _json_form(message: Message, name: str) -> Any:
    try:
        return _with_integers(json_format.MessageToDict(message, preserving_proto_field_name=True))
    except (json_format.Error, TypeError, ValueError) as error:
        raise SchemaMismatch(f"{name} cannot be converted: {error}") from None


def _with_integers(value: Any) -> Any:
    """Restore the integers in a ``Struct``, which stores every number as a float."""
    if isinstance(value, dict):
        return {key: _with_integers(item) for key, item in cast("dict[str, Any]", value).items()}
    if isinstance(value, list):
        return [_with_integers(item) for item in cast("list[Any]", value)]
    return int(value) if isinstance(value, float) and value.is_integer() and abs(value) <= _EXACT else value

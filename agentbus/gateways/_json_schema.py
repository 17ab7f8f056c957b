"""JSON Schemas of protobuf messages in protobuf's own JSON mapping (ProtoJSON).

That mapping reads more than it writes. It writes 64-bit integers as strings and omits default values, and it also
reads numbers and null. So each message has one schema for requests and another for replies.
"""

from __future__ import annotations

from typing import Any

from google.protobuf.descriptor import FieldDescriptor as Field

from .._lowlevel.conversion import FLOAT_MAX
from .._lowlevel.frames import fields_by_json_name
from ..conversations.sessions._image_attachments import MEDIA_TYPES

Schema = dict[str, Any]

NOT_FINITE = ("NaN", "Infinity", "-Infinity")
_INTEGER_RANGES = {
    Field.CPPTYPE_INT32: (-(2**31), 2**31 - 1),
    Field.CPPTYPE_UINT32: (0, 2**32 - 1),
    Field.CPPTYPE_INT64: (-(2**63), 2**63 - 1),
    Field.CPPTYPE_UINT64: (0, 2**64 - 1),
}
BASE64 = "^([A-Za-z0-9+/_-]{4})*([A-Za-z0-9+/_-]{2}(==)?|[A-Za-z0-9+/_-]{3}=?)?$"
WELL_KNOWN: dict[str, Schema] = {
    "google.protobuf.Any": {"type": "object", "properties": {"@type": {"type": "string"}}},
    "google.protobuf.Duration": {"type": "string", "pattern": r"^-?[0-9]{1,11}(\.[0-9]{1,9})?s$"},
    "google.protobuf.FieldMask": {"type": "string", "pattern": "^[A-Za-z0-9.,]*$"},
    "google.protobuf.ListValue": {"type": "array"},
    "google.protobuf.Struct": {"type": "object"},
    "google.protobuf.Timestamp": {"type": "string", "format": "date-time"},
    "google.protobuf.Value": {},
}
_HISTORY_RULES: dict[str, Schema] = {
    "agentbus.wire.v1.Ask.Message": {
        "required": ["role"],
        "properties": {"role": {"type": "string", "enum": ["user", "assistant"]}},
        "anyOf": [{"properties": {"role": {"const": "user"}}}, {"properties": {"images": {"maxItems": 0}}}],
    },
    "agentbus.wire.v1.Ask.Image": {
        "required": ["mediaType", "data"],
        "properties": {
            "mediaType": {"type": "string", "enum": list(MEDIA_TYPES)},
            "data": {"type": "string", "contentEncoding": "base64", "pattern": BASE64, "minLength": 2},
        },
    },
}
"""Describes what `check_history` accepts. `RequestBuilder` leaves these rules to that function."""


class SchemaSet:
    """Collects the schemas of messages as the components of an OpenAPI document.

    Args:
        prefix: The start of the components' names. Two agents may have different versions of one type.
        request: Describe what is read instead of what is written.
    """

    def __init__(self, prefix: str, *, request: bool) -> None:
        self.components: dict[str, Schema] = {}
        self._prefix, self._request = prefix, request

    def message(self, descriptor: Any) -> Schema:
        if descriptor.full_name in WELL_KNOWN:
            return WELL_KNOWN[descriptor.full_name]
        if descriptor.file.name == "google/protobuf/wrappers.proto":
            return self._value(descriptor.fields[0])
        name = f"{self._prefix}.{descriptor.full_name}{'-Input' if self._request else ''}"
        if name not in self.components:
            self.components[name] = {}  # A message may contain itself.
            self.components[name] = self._object(descriptor)
        return {"$ref": f"#/components/schemas/{name}"}

    def _object(self, descriptor: Any) -> Schema:
        properties: Schema = {}
        for key, field in fields_by_json_name(descriptor).items():
            properties[key] = _or_null(self._field(field)) if self._request else self._field(field)
        schema: Schema = {"type": "object", "title": descriptor.name, "properties": properties}
        exclusive = {
            field.json_name: {"properties": {other.json_name: {"type": "null"} for other in others}}
            for oneof in descriptor.oneofs
            for field in oneof.fields
            if (others := [other for other in oneof.fields if other.number != field.number])
        }
        if self._request:
            schema |= {"additionalProperties": False} | ({"dependentSchemas": exclusive} if exclusive else {})
            if rules := _HISTORY_RULES.get(descriptor.full_name):
                schema |= {**rules, "properties": properties | rules["properties"]}
        return schema

    def _field(self, field: Any) -> Schema:
        if field.message_type and field.message_type.GetOptions().map_entry:
            key, value = field.message_type.fields
            schema: Schema = {"type": "object", "additionalProperties": self._value(value)}
            if key.cpp_type == Field.CPPTYPE_BOOL:
                schema["propertyNames"] = {"enum": ["true", "false"]}
            elif key.cpp_type in _INTEGER_RANGES:
                schema["propertyNames"] = {"pattern": _integer_pattern(*_INTEGER_RANGES[key.cpp_type])}
            return schema
        return {"type": "array", "items": self._value(field)} if field.is_repeated else self._value(field)

    def _value(self, field: Any) -> Schema:
        kind = field.cpp_type
        if field.message_type:
            return self.message(field.message_type)
        if field.enum_type:  # A value that this version of the type does not name is written as its number.
            number = {"type": "integer", "minimum": -(2**31), "maximum": 2**31 - 1}
            return {"anyOf": [{"type": "string", "enum": [value.name for value in field.enum_type.values]}, number]}
        if kind in _INTEGER_RANGES:
            low, high = _INTEGER_RANGES[kind]
            number = {"type": "integer", "minimum": low, "maximum": high}
            if high < 2**32:
                return number
            text = {"type": "string", "pattern": _integer_pattern(low, high)}
            return {"anyOf": [number, text]} if self._request else text
        if kind in FLOAT_MAX:
            limits = {"minimum": -FLOAT_MAX[kind], "maximum": FLOAT_MAX[kind]} if self._request else {}
            return {"anyOf": [{"type": "number", **limits}, {"enum": list(NOT_FINITE)}]}
        if field.type == Field.TYPE_BYTES:
            return {"type": "string", "contentEncoding": "base64", "pattern": BASE64}
        return {"type": "boolean" if kind == Field.CPPTYPE_BOOL else "string"}


def _or_null(schema: Schema) -> Schema:
    if "type" in schema:
        return {**schema, "type": [schema["type"], "null"]}
    return {"anyOf": [*schema.get("anyOf", [schema]), {"type": "null"}]} if schema else schema


def _integer_pattern(low: int, high: int) -> str:
    """Return a regular expression for the decimal integers from `low` to `high`."""
    return f"^(0|{_up_to(high)}|-({_up_to(-low)}))$" if low else f"^(0|{_up_to(high)})$"


def _up_to(limit: int) -> str:
    """Match the limit, a shorter number, or a number that has a smaller digit where it first differs."""
    digits = str(limit)
    smaller = (
        f"{digits[:at]}[{0 if at else 1}-{int(digit) - 1}][0-9]{{{len(digits) - at - 1}}}"
        for at, digit in enumerate(digits)
        if int(digit) > (0 if at else 1)
    )
    return "|".join((f"[1-9][0-9]{{0,{len(digits) - 2}}}", *smaller, digits))

"""Builds a request from its JSON body, and accepts exactly what the OpenAPI document describes.

`from_dict` also takes the values that databases return, such as 1 for true and "7" for 7. In a client's JSON, such a
value is a mistake. So we use the same converter, with narrower rules for single values.
"""

from __future__ import annotations

import re
from typing import Any

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor as Field

from .._lowlevel.conversion import FLOAT_MAX, OWN_JSON_FORM, MessageBuilder, is_wrapper, unexpected
from ._json_schema import BASE64, NOT_FINITE, WELL_KNOWN

_DECIMAL = re.compile(r"0|-?[1-9][0-9]*")
_QUOTED_INTEGERS = (Field.CPPTYPE_INT64, Field.CPPTYPE_UINT64)
_BASE64 = re.compile(BASE64)
_JSON_TYPES: dict[str | None, tuple[type, str]] = {
    "object": (dict, "an object"),
    "array": (list, "a list"),
    "string": (str, "a string"),
    None: (object, "a JSON value"),
}


class RequestBuilder(MessageBuilder):
    """Refuses every value that is not in protobuf's JSON mapping."""

    containers = "an object"
    null_types = frozenset({"google.protobuf.Value", "google.protobuf.NullValue"})

    def scalar(self, field: Any, value: object) -> Any:
        kind = field.cpp_type
        if kind == Field.CPPTYPE_STRING:
            if field.type == Field.TYPE_BYTES and not (isinstance(value, str) and _BASE64.search(value)):
                raise unexpected("a base64 string", value)
        elif kind == Field.CPPTYPE_BOOL:
            if not isinstance(value, bool):
                raise unexpected("true or false", value)
        elif kind in FLOAT_MAX:
            if value not in NOT_FINITE and not (isinstance(value, (int, float)) and abs(value) <= FLOAT_MAX[kind]):
                raise unexpected(f'a number up to {FLOAT_MAX[kind]:.2g}, "NaN", "Infinity" or "-Infinity"', value)
        elif kind == Field.CPPTYPE_ENUM:
            return self._member(field, value)
        elif isinstance(value, str) and not (kind in _QUOTED_INTEGERS and _DECIMAL.fullmatch(value)):
            raise unexpected("an integer", value)
        return super().scalar(field, value)

    def _member(self, field: Any, value: Any) -> int:
        if value is None and field.enum_type.full_name in self.null_types:
            return 0
        number = super().scalar(field, value)
        if isinstance(value, str) and value not in field.enum_type.values_by_name:
            raise unexpected("the name of a member, or a number without quotes", value)
        return number

    def map_key(self, field: Any, key: Any) -> Any:
        if field.cpp_type not in (Field.CPPTYPE_STRING, Field.CPPTYPE_BOOL) and not _DECIMAL.fullmatch(key):
            raise unexpected("an integer", key)
        return super().map_key(field, key)

    def has_own_form(self, descriptor: Any, value: Any) -> bool:
        return descriptor.full_name in OWN_JSON_FORM or is_wrapper(descriptor)

    def fill_well_known(self, message: Any, value: Any) -> None:
        schema = WELL_KNOWN.get(message.DESCRIPTOR.full_name)
        if schema is None:  # a wrapper of one value
            super().fill_well_known(message, value)
            return
        expected, name = _JSON_TYPES[schema.get("type")]
        if not isinstance(value, expected):
            raise unexpected(name, value)
        if "pattern" in schema and not re.search(schema["pattern"], value):
            raise unexpected(f"a string that matches {schema['pattern']}", value)
        json_format.ParseDict(value, message, descriptor_pool=message.DESCRIPTOR.file.pool)

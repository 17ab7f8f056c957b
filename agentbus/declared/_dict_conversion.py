"""Converts messages to dictionaries, and builds them from dictionaries, pydantic models and dataclasses.

protobuf's own ``ParseDict`` takes only JSON values, decodes `bytes` as base64, and often omits the field from its
errors. This module walks the descriptor itself and carries the path of each value.
"""

from __future__ import annotations

import dataclasses
import reprlib
from base64 import b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from enum import Enum
from functools import lru_cache
from math import isfinite
from numbers import Real
from typing import Any, NamedTuple, cast

from google.protobuf import json_format
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import FloatValue

from ..errors import DefinitionError, SchemaMismatch, meant
from ._descriptor_compatibility import (
    OWN_JSON_FORM,
    TIMESTAMP,
    extensions_of,
    is_repeated,
    is_wrapper,
    map_fields,
)
from ._scalar_conversion import are_plain, as_string, map_key, scalar, timestamp, unexpected

_EXACT = 2**53
"""Every integer up to this size is a float."""
MAX_DEPTH = 64
"""Levels of nested messages. The limit also ends a value that contains itself."""
_TOO_DEEP = f"the value is nested more than {MAX_DEPTH} levels deep."


def from_dict[M: Message](kind: type[M], value: object, *, ignore_unknown: bool = False) -> M:
    """Build a message from a dictionary, a pydantic model or a dataclass.

    The dictionary may be in the format that `to_dict` returns, or in protobuf's JSON format. A field that is missing or
    None stays unset. String fields also take a `UUID`, a `Decimal`, a `date`, a path or a URL. For times, see `Time`.

    Number fields take a `Decimal` or a string such as `"7"`, but an `int` field refuses fractions. A `bool` field takes
    0 and 1, as SQLite and MySQL return them. A `bytes` field takes bytes or a base64 string, and an enum field takes a
    member, its name or its number. A message field takes a message, a dictionary, a pydantic model or a dataclass.

    Args:
        kind: a declared or generated message class.
        ignore_unknown: skip unknown keys instead of raising an error.

    Raises:
        SchemaMismatch: a value does not fit its field, or a key is unknown. The error names the field, as in
            ``Order.lines[2].quantity``.
        DefinitionError: `kind` is not a message class.
    """
    given = cast("object", kind)
    if not (isinstance(given, type) and issubclass(given, Message) and getattr(given, "DESCRIPTOR", None)):
        raise DefinitionError(f"from_dict takes a message class first, but it received {reprlib.repr(kind)}.")
    return MessageBuilder(ignore_unknown).build(kind, value)


class _FieldInfo(NamedTuple):
    """What the builder needs to know about a field. Asking the descriptor for each value would be slow.

    Attributes:
        group: Equal for the fields of one oneof.
        type_name: The full name of a singular field's message or enum.
        entry: The key and the value of a map.
        is_single: Whether the field is a singular scalar that has an attribute.
    """

    field: Any
    name: str
    group: str
    type_name: str
    entry: tuple[Any, Any] | None
    is_single: bool


def _field_info(field: Any) -> _FieldInfo:
    named = None if is_repeated(field) else field.message_type or field.enum_type
    is_single = not (is_repeated(field) or field.message_type or field.is_extension)
    group = (field.containing_oneof or field).full_name
    return _FieldInfo(field, field.name, group, named.full_name if named else "", map_fields(field), is_single)


@lru_cache(maxsize=4096)
def _fields_by_key(descriptor: Any) -> dict[str, _FieldInfo]:
    """The fields of a message by both of their names. Extensions are missing, because an import can add some."""
    infos = [_field_info(field) for field in descriptor.fields]
    return {each.field.json_name: each for each in infos} | {each.name: each for each in infos}


class MessageBuilder:
    """Fills a message recursively, and adds the path of the field to each error.

    A subclass can narrow the accepted values by overriding the public methods. They raise `ValueError`.
    """

    containers = "a dictionary, a pydantic model or a dataclass"
    """The values that a message can be built from, as an error names them."""
    null_types = frozenset({"google.protobuf.Value"})
    """For a field of these types, None is a value. It leaves any other field unset."""

    def __init__(self, ignore_unknown: bool = False) -> None:
        self._ignore_unknown = ignore_unknown

    def build[M: Message](self, kind: type[M], value: object) -> M:
        """Raises `SchemaMismatch`."""
        message = kind()
        self._fill(message, value, message.DESCRIPTOR.name, 0)
        return message

    def scalar(self, field: Any, value: Any) -> Any:
        """Convert one value. A list of values for which `are_plain` holds does not pass here."""
        return scalar(field, value)

    def map_key(self, field: Any, key: Any) -> Any:
        return map_key(field, key)

    def has_own_form(self, descriptor: Any, value: Any) -> bool:
        """Whether the value is in a well-known type's own JSON form, and not a dictionary of the type's fields."""
        if descriptor.name in ("Struct", "Value") or not isinstance(value, Mapping):
            return descriptor.full_name in OWN_JSON_FORM or is_wrapper(descriptor)
        return descriptor.full_name == "google.protobuf.Any" and "type_url" not in value

    def fill_well_known(self, message: Any, value: Any) -> None:
        descriptor = message.DESCRIPTOR
        if is_wrapper(descriptor):
            message.value = self.scalar(descriptor.fields_by_name["value"], value)
        elif descriptor.full_name != TIMESTAMP:
            if isinstance(value, timedelta) and descriptor.name == "Duration":
                message.FromTimedelta(value)
            else:
                json_format.ParseDict(_json_value(value, 0), message)
        elif isinstance(value, datetime | str):
            # The message may come from another descriptor pool, which `CopyFrom` refuses.
            message.ParseFromString(timestamp(value).SerializeToString())
        else:
            raise unexpected("a datetime or a string such as '2026-01-31T12:00:00Z'", value)

    def _fill(self, message: Any, value: Any, path: str, depth: int) -> None:
        """Set the message to the value. `path` says where the message is, for errors."""
        descriptor = message.DESCRIPTOR
        try:
            if depth > MAX_DEPTH:
                raise ValueError(_TOO_DEEP)
            if isinstance(value, Message) and value.DESCRIPTOR.full_name == descriptor.full_name:
                message.MergeFromString(value.SerializePartialToString())
            elif self.has_own_form(descriptor, value):
                self.fill_well_known(message, value)
            elif (members := _members(value)) is not None:
                self._fill_fields(message, members, path, depth)
            else:
                raise unexpected(self.containers, value)
        except (ValueError, TypeError, OverflowError, json_format.Error) as error:
            raise SchemaMismatch(f"{path}: {error}") from None

    def _fill_fields(self, message: Any, members: Mapping[Any, Any], path: str, depth: int) -> None:
        descriptor = message.DESCRIPTOR
        infos = _fields_by_key(descriptor)
        used: dict[str, str] = {}
        for key, item in members.items():
            info = infos.get(key) or self._extension(descriptor, key)
            if info is None or (item is None and info.type_name not in self.null_types):
                continue
            other = used.setdefault(info.group, key)
            if other != key:
                raise ValueError(f"{other!r} and {key!r} cannot both be set. Remove one of them.")
            try:
                if info.is_single:
                    setattr(message, info.name, self.scalar(info.field, item))
                else:
                    self._fill_field(message, info, item, f"{path}.{info.name}", depth + 1)
            except (ValueError, TypeError) as error:
                raise SchemaMismatch(f"{path}.{info.name}: {error}") from None

    def _extension(self, descriptor: Any, key: Any) -> _FieldInfo | None:
        """Look up a key that names no ordinary field. Returns None if the key is to be ignored."""
        if extension := extensions_of(descriptor).get(key):
            return _field_info(extension)
        if self._ignore_unknown:
            return None
        hint = meant(str(key)[:200], (each.name for each in descriptor.fields))
        raise ValueError(f"the message has no field {str(key)[:200]!r}{hint or '.'}")

    def _fill_field(self, message: Any, info: _FieldInfo, value: Any, path: str, depth: int) -> None:
        field = info.field
        # A declared class returns None for an optional message that is not set, so its own getter is bypassed.
        base: Any = cast("object", message).__class__.__mro__[1]
        target = message.Extensions[field] if field.is_extension else base.__getattribute__(message, info.name)
        if info.entry:
            self._fill_map(target, info.entry, value, path, depth)
        elif is_repeated(field):
            self._fill_list(target, field, _items(value), path, depth)
        elif field.message_type is not None:
            target.SetInParent()
            self._fill(target, value, path, depth)
        else:
            message.Extensions[field] = self.scalar(field, value)

    def _fill_map(self, target: Any, entry: tuple[Any, Any], value: Any, path: str, depth: int) -> None:
        if (members := _members(value)) is None:
            raise unexpected("a dictionary", value)
        keys, values = entry
        for key, item in members.items():
            try:
                if values.message_type is None:
                    target[self.map_key(keys, key)] = self.scalar(values, item)
                else:
                    self._fill(target[self.map_key(keys, key)], item, f"{path}[{reprlib.repr(key)}]", depth)
            except (ValueError, TypeError) as error:
                raise SchemaMismatch(f"{path}[{reprlib.repr(key)}]: {error}") from None

    def _fill_list(self, target: Any, field: Any, items: list[Any], path: str, depth: int) -> None:
        if field.message_type is not None:
            for index, item in enumerate(items):
                self._fill(target.add(), item, f"{path}[{index}]", depth)
            return
        if are_plain(field, items):
            with suppress(ValueError, TypeError):  # protobuf does not say which item it has refused.
                target.extend(items)
                return
            del target[:]
        for index, item in enumerate(items):
            try:
                target.append(self.scalar(field, item))
            except (ValueError, TypeError) as error:
                raise SchemaMismatch(f"{path}[{index}]: {error}") from None


def _members(value: Any) -> Mapping[Any, Any] | None:
    """The names and values of a dictionary, a pydantic model, a dataclass or a database row. None for other values."""
    if isinstance(value, Mapping):
        return cast("Mapping[Any, Any]", value)
    if isinstance(value, type):
        return None
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if hasattr(value, "model_dump"):
        return _members(value.model_dump(by_alias=False))
    if hasattr(value, "_asdict"):
        return value._asdict()
    return dict(value) if callable(getattr(value, "keys", None)) else None


def _items(value: Any) -> list[Any]:
    if getattr(getattr(value, "dtype", None), "kind", None) in ("i", "u", "f") and hasattr(value, "tolist"):
        value = value.tolist()  # The items of a numpy array are not Python's own numbers.
    if isinstance(value, str | bytes | Mapping) or not isinstance(value, Iterable):
        raise unexpected("a list", cast("object", value))
    return list(cast("Iterable[Any]", value))


def _json_value(value: Any, depth: int) -> Any:
    """The value with JSON's types only, as a ``Struct`` holds it."""
    if depth > MAX_DEPTH:
        raise ValueError(_TOO_DEEP)
    if isinstance(value, Enum):
        value = value.value
    if value is None or isinstance(value, str | bool):
        return value
    if isinstance(value, Real):
        return float(value)
    if (text := as_string(value)) is not None:
        return text
    if (members := _members(value)) is not None:
        return {str(key): _json_value(item, depth + 1) for key, item in members.items()}
    if isinstance(value, bytes) or not isinstance(value, Iterable):
        raise unexpected("a JSON value", value)
    return [_json_value(item, depth + 1) for item in cast("Iterable[Any]", value)]


def to_dict(message: Message) -> dict[str, Any]:
    """Convert a declared or generated message to a dictionary. Keys are field names such as `meter_id`, not camel case.

    Every field is included, even if it has its zero value. Integers are returned as `int`. Optional fields, nested
    messages and times are None if they are not set. A time becomes an RFC 3339 string in UTC, bytes become base64, and
    an enum value becomes its name. An extension of a proto2 message is included if it is set, under a key such as
    `[rail.train]`.

    Raises:
        DefinitionError: the argument is not a message.
        SchemaMismatch: a field has a value without a JSON form, such as a time after the year 9999.
    """
    if not isinstance(cast("object", message), Message):
        raise DefinitionError(f"to_dict takes a message, but it received a value of type {type(message).__name__}.")
    descriptor: Any = message.DESCRIPTOR
    if descriptor.full_name == "google.protobuf.Struct":
        return _json_form(message, descriptor.name)
    fields = {field.name: _field(message, field) for field in descriptor.fields}
    return fields | _extensions(message) if descriptor.extension_ranges else fields


def _extensions(message: Message) -> dict[str, Any]:
    return {
        f"[{field.full_name}]": _values(field, value) for field, value in message.ListFields() if field.is_extension
    }


def _field(message: Message, field: Any) -> Any:
    if field.has_presence and not message.HasField(field.name):
        return None
    return _values(field, getattr(message, field.name))


def _values(field: Any, value: Any) -> Any:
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

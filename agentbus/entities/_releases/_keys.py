"""Describes a method's `key=`, so that another release can recognize it, and can find the same keys.

Comparing the source code of functions is unreliable, because refactoring changes it. Two functions instead count as
equal if they find the same key in a sample event, in which each field has a value of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from hashlib import blake2b
from operator import attrgetter
from typing import Any, NoReturn, cast
from zlib import crc32

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from ...declared._descriptor_compatibility import is_repeated, map_fields
from ...errors import SchemaMismatch
from ...messaging._encoding._inbound_message import Inbound
from .._codec import EntityMethod
from .._model import ONE_KEY, checked_key, one_key

KeyFunction = Callable[[Any], object]
SAMPLE_DEPTH = 4
_UNKNOWN_FIELD = b"\xc0\xa3\x09\x01"
"""The value 1 under the number 19000, which protobuf reserves."""
_INTEGERS = (
    FieldDescriptor.CPPTYPE_INT32,
    FieldDescriptor.CPPTYPE_INT64,
    FieldDescriptor.CPPTYPE_UINT32,
    FieldDescriptor.CPPTYPE_UINT64,
)


def describe_key(kind: type[Message], function: KeyFunction) -> EntityMethod:
    """Return a method that has only the description of a key."""
    return EntityMethod(
        key_digest=_digest(kind, function), key_path=_path(kind, function), has_one_key=function is one_key
    )


def key_name(method: EntityMethod) -> str:
    """Return the dotted name of the key's field, or an empty string for a function."""
    return ".".join(each.name for each in method.key_path)


def has_recorded_key(method: EntityMethod) -> bool:
    """Return whether `recorded_key` can find the keys of a method."""
    return bool(method.key_path) or method.has_one_key


def keys_differ(one: EntityMethod, other: EntityMethod) -> bool:
    """Return whether two methods are known to find different keys."""
    if one.key_path and other.key_path:
        return [each.number for each in one.key_path] != [each.number for each in other.key_path]
    return bool(one.key_digest and other.key_digest) and one.key_digest != other.key_digest


def _digest(kind: type[Message], function: KeyFunction) -> bytes:
    try:
        sample = _sample(kind.DESCRIPTOR, ())
        (key,) = {checked_key(function(sample)) for _ in range(2)}
        if checked_key(function(_with_unknown_fields(sample))) != key:
            # The function serializes a message. A new field would change the sample's key, but no stored event's key.
            key = checked_key(function(kind()))
    except Exception:  # The function needs real values, so it cannot be compared.
        return b""
    return blake2b(key.encode(), digest_size=8).digest()


def _with_unknown_fields(sample: Any) -> Message:
    """Add a field to a sample and to each message inside it."""
    for field, value in sample.ListFields():
        if field.message_type is not None:
            for inner in value if is_repeated(field) else [value]:
                _with_unknown_fields(inner)
    sample.MergeFromString(_UNKNOWN_FIELD)
    return sample


def _sample(message: Any, path: tuple[int, ...]) -> Message:
    """Derive the values from the fields' numbers, so that adding or renaming a field changes no other value."""
    values: dict[str, object] = {}
    for field in sorted(message.fields, key=lambda each: -each.number):  # A oneof keeps its oldest field.
        if (value := _sample_value(field, (*path, field.number))) is not None:
            values[field.name] = [value] if is_repeated(field) else value
    return GetMessageClass(message)(**values)


def _sample_value(field: Any, path: tuple[int, ...]) -> object:
    number = crc32(repr(path).encode()) % 10**9
    if field.message_type is not None:
        is_own = field.message_type.file.package != "google.protobuf" and not map_fields(field)
        return _sample(field.message_type, path) if is_own and len(path) < SAMPLE_DEPTH else None
    if field.type == FieldDescriptor.TYPE_STRING:
        return f"Ab{number}@Cd{number}.e-f/g:h_i"  # Functions often split a key, or change its case.
    if field.type == FieldDescriptor.TYPE_BYTES:
        return b"%016d" % number
    return number if field.cpp_type in _INTEGERS else None


class _FieldTracer:
    """Stands in for an event, and permits nothing but reading fields."""

    def __init__(self, steps: list[EntityMethod.Step], message: Any) -> None:
        self.traced_steps = steps
        self._message = message

    def __getattr__(self, name: str) -> _FieldTracer:
        field = self._message.fields_by_name[name]
        step = EntityMethod.Step(name=name, number=field.number, type=field.type)
        return _FieldTracer([*self.traced_steps, step], field.message_type)

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError("the key depends on the value of a field")

    __bool__ = _refuse
    __eq__ = _refuse
    __hash__ = _refuse
    __repr__ = _refuse


def _path(kind: type[Message], function: KeyFunction) -> Sequence[EntityMethod.Step]:
    try:
        found = function(_FieldTracer([], kind.DESCRIPTOR))
    except Exception:  # The function does more than return a field.
        return ()
    steps = found.traced_steps if isinstance(found, _FieldTracer) else ()
    return steps if steps and steps[-1].type not in (FieldDescriptor.TYPE_ENUM, FieldDescriptor.TYPE_MESSAGE) else ()


def recorded_key(method: EntityMethod, inbound: Inbound) -> str:
    """Return the key at a method's `key_path`, which needs no class of the event. Raises `SchemaMismatch`."""
    if method.has_one_key:
        return ONE_KEY
    message = _class_with(tuple((each.name, each.number, each.type) for each in method.key_path))()
    try:
        if inbound.foreign == "json":
            json_format.Parse(inbound.frame.payloads[0], message, ignore_unknown_fields=True)
        else:
            message.ParseFromString(inbound.frame.payloads[0])
    except (DecodeError, json_format.ParseError, ValueError, TypeError, RecursionError) as error:
        raise SchemaMismatch(f"the key {key_name(method)!r} of this event cannot be read: {error}") from None
    return checked_key(attrgetter(key_name(method))(message))


@lru_cache(maxsize=64)
def _class_with(path: tuple[tuple[str, int, int], ...]) -> type[Message]:
    """Build a message class that has only the fields of a path."""
    file = FileDescriptorProto(name="key.proto", syntax="proto3")
    for depth, (name, number, kind) in enumerate(path):
        field = file.message_type.add(name=f"Level{depth}").field.add(
            name=name, number=number, type=cast("Any", kind), label=FieldDescriptorProto.LABEL_OPTIONAL
        )
        if depth + 1 < len(path):
            field.type_name = f".Level{depth + 1}"
    pool: Any = DescriptorPool()
    pool.Add(file)
    return GetMessageClass(pool.FindMessageTypeByName("Level0"))

"""Describes a method's `key=`, so that another release can recognize it, and can find the same keys.

Comparing the source code of functions is unreliable, because refactoring changes it. Two functions instead count as
equal if they find the same key in a sample event, in which each field has a value of its own.

Different functions can fail on that event, or find the same key in it. `_key_check` then notices the change on real
events, and the user lists the earlier function in `former_keys`. Functions with the same digest are numbered by their
order in that list, which gives each of them an identity of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from hashlib import blake2b
from itertools import takewhile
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
DIGEST_BYTES = 8
_UNKNOWN_FIELD = b"\xc0\xa3\x09\x01"
"""The value 1 under the number 19000, which protobuf reserves."""
_INTEGERS = (
    FieldDescriptor.CPPTYPE_INT32,
    FieldDescriptor.CPPTYPE_INT64,
    FieldDescriptor.CPPTYPE_UINT32,
    FieldDescriptor.CPPTYPE_UINT64,
)


def describe_key(kind: type[Message], function: KeyFunction, former: Sequence[KeyFunction | str] = ()) -> EntityMethod:
    """Return a method that has only the description of a key. `former` has the type's earlier keys, oldest first."""
    digest = _digest(kind, function)
    earlier = takewhile(lambda each: each is not function, former)
    number = sum(_has_digest(kind, each, digest) for each in earlier)
    return EntityMethod(
        key_digest=digest + bytes([number]), key_path=_path(kind, function), has_one_key=function is one_key
    )


def _has_digest(kind: type[Message], key: KeyFunction | str, digest: bytes) -> bool:
    if isinstance(key, str):  # A field without a digest has been removed from the class.
        return bool(digest) and _digest(kind, attrgetter(key)) == digest
    return _digest(kind, key) == digest


def former_keys_of(cls: type[Any], kind: type[Message]) -> Sequence[KeyFunction | str]:
    """Return the fields and functions that a class lists for a type in `former_keys`."""
    listed: Any = getattr(cls, "former_keys", {}).get(kind, ())
    return cast("Sequence[Any]", listed) if isinstance(listed, tuple | list) else [listed]


def _has_number(method: EntityMethod) -> bool:
    return len(method.key_digest) in (1, DIGEST_BYTES + 1)


def sample_digest(method: EntityMethod) -> bytes:
    """Return a method's `key_digest` without its number, as agentbus 0.5.0 has stored it."""
    return method.key_digest[:-1] if _has_number(method) else method.key_digest


def key_name(method: EntityMethod) -> str:
    """Return the dotted name of the key's field, or an empty string for a function."""
    return ".".join(each.name for each in method.key_path)


def has_recorded_key(method: EntityMethod) -> bool:
    """Return whether `recorded_key` can find the keys of a method."""
    return bool(method.key_path) or method.has_one_key


def keys_differ(old: EntityMethod, new: EntityMethod) -> bool:
    """Return whether two methods are known to find different keys."""
    if old.key_path and new.key_path:
        return [each.number for each in old.key_path] != [each.number for each in new.key_path]
    if _has_number(old) and _has_number(new):
        return old.key_digest != new.key_digest
    return bool(sample_digest(old) and sample_digest(new)) and sample_digest(old) != sample_digest(new)


def _digest(kind: type[Message], function: KeyFunction) -> bytes:
    try:
        sample = _sample(kind.DESCRIPTOR, ())
        (key,) = {checked_key(function(sample)) for _ in range(2)}
        if checked_key(function(_with_unknown_fields(sample))) != key:
            # The function serializes a message. A new field would change the sample's key, but no stored event's key.
            key = checked_key(function(kind()))
    except Exception:  # The function needs real values, so it cannot be compared.
        return b""
    return blake2b(key.encode(), digest_size=DIGEST_BYTES).digest()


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

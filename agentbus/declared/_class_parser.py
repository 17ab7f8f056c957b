"""Turns the body of a `Message` class into a protobuf file descriptor, and rejects invalid declarations."""

from __future__ import annotations

from annotationlib import Format, call_annotate_function, get_annotate_from_class_namespace
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256
from itertools import count
from types import FrameType, FunctionType
from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.message import Message

from ..errors import DefinitionError
from ._annotation_to_protobuf import (
    MESSAGE,
    MISSING,
    AnnotationResolver,
    FieldOptions,
    FieldType,
    ValueType,
)

FIRST, LAST = 2_048, 262_143
"""The range of derived numbers, in which every tag takes three bytes."""
RESERVED = range(19_000, 20_000)
"""Numbers that protobuf reserves."""
PLACES = LAST - FIRST + 1 - len(RESERVED)
FOLDER = "declared/"
"""The prefix of the file names of declared messages. It avoids conflicts with real ``.proto`` files."""
MAX_NUMBER = 2**29 - 1
_COMPILED = frozenset({"__module__", "__qualname__", "__annotations__", "__doc__", "__annotate__", "__annotate_func__"})
"""The names that Python adds to every class body."""
ONE, MANY = FieldDescriptorProto.LABEL_OPTIONAL, FieldDescriptorProto.LABEL_REPEATED
_ZEROS: Mapping[int, object] = {FieldDescriptorProto.TYPE_STRING: "", FieldDescriptorProto.TYPE_BYTES: b""}
TAKEN = frozenset(dir(Message))
"""The attributes of every protobuf message, which fields cannot use as names."""


@dataclass(slots=True)
class ParsedDeclaration:
    """A parsed declaration whose class has not been created yet.

    Attributes:
        file: The file descriptor.
        shapes: The type of each field, by name.
    """

    file: FileDescriptorProto
    shapes: Mapping[str, FieldType]


def drafted(name: str, package: str, body: Mapping[str, Any], frame: FrameType) -> ParsedDeclaration:
    """Parse a class statement.

    Args:
        name: The name of the class.
        package: The protobuf package, which may be empty.
        body: The namespace of the class.
        frame: The frame of the class statement, in which annotations are resolved.

    Raises:
        DefinitionError: The class is not a valid message.
    """
    _check_names(name, package)
    annotations = _annotations(body)
    _check_rest(name, annotations, body)
    full_name = f"{package}.{name}" if package else name
    file = FileDescriptorProto(name=f"{FOLDER}{full_name}.proto", package=package, syntax="proto3")
    message = file.message_type.add(name=name)
    reader = AnnotationResolver(message, full_name, frame, annotations)
    shapes: dict[str, FieldType] = {}
    numbers: dict[int, str] = {}
    for field, annotation in annotations.items():
        value = body.get(field, MISSING)
        try:
            if field in TAKEN or not _is_name(field):
                raise DefinitionError(_misnamed(field))
            shape = shapes[field] = reader.shape(annotation)
            number = _number(field, value, numbers)
            if value is not MISSING:
                _check_default(field, shape, value)
        except DefinitionError as error:
            raise DefinitionError(f"{name}.{field}: {error}") from None
        _add(message, full_name, field, number, shape)
    if needed := {shape.kind.needs for shape in shapes.values() if shape.kind.needs}:
        file.dependency.extend(sorted(needed))
    return ParsedDeclaration(file, shapes)


def _annotations(body: Mapping[str, Any]) -> Mapping[str, object]:
    evaluate = get_annotate_from_class_namespace(body)
    if evaluate is None:
        return body.get("__annotations__", {})
    # Annotations look up names in this cell first, where the default of a field such as `bytes` would hide that type.
    if cell := body.get("__classdictcell__"):
        cell.cell_contents = {}
    return call_annotate_function(evaluate, Format.FORWARDREF)


def _is_name(text: str) -> bool:
    return text.isascii() and text.isidentifier()


def _check_names(name: str, package: str) -> None:
    if not _is_name(name):
        raise DefinitionError(
            f"class {name}: protobuf names may contain only ASCII letters, digits and _. Rename the class."
        )
    if package and not all(map(_is_name, package.split("."))):
        raise DefinitionError(
            f"class {name}: package={package!r} is not a valid package name. Use letters, digits and _, as in "
            "'climate.v1'"
        )


def _misnamed(field: str) -> str:
    if field in TAKEN:
        return f"every protobuf message already has an attribute {field}. Rename the field."
    return "protobuf names may contain only ASCII letters, digits and _. Rename the field."


def _check_rest(name: str, annotations: Mapping[str, object], body: Mapping[str, Any]) -> None:
    """Reject class members that are not fields, because protobuf would silently drop them."""
    for member, value in body.items():
        if member in annotations or member in _COMPILED:
            continue
        if isinstance(value, FunctionType | staticmethod | classmethod | property):
            raise DefinitionError(
                f"{name}.{member}: a message has fields and no methods. Write a function instead: "
                f"`def {member}(message: {name})`"
            )
        if isinstance(value, type):
            raise DefinitionError(f"{name}.{member}: declare the class {member} before {name}, not inside it")
        if not member.startswith("__"):
            raise DefinitionError(f"{name}.{member} has no type: write `{member}: {type(value).__name__}`")


def _number(name: str, value: object, numbers: dict[int, str]) -> int:
    number = value.number if isinstance(value, FieldOptions) else None
    if number is None:
        number = number_of(name)
    elif type(number) is not int or not 0 < number <= MAX_NUMBER or number in RESERVED:
        raise DefinitionError(
            f"number={number!r}: write a whole number from 1 to {MAX_NUMBER}, except {RESERVED[0]} to {RESERVED[-1]}"
        )
    other = numbers.setdefault(number, name)
    if other != name:
        free = next(free for free in count(1) if free not in numbers)
        raise DefinitionError(
            f"the field {other!r} also has the number {number:,}. Rename the newer field, or give it "
            f"`field(number={free})`"
        )
    return number


def _check_default(name: str, shape: FieldType, value: Any) -> None:
    if isinstance(value, FieldOptions):
        value = value.default if value.default_factory is None else value.default_factory()
    if value is MISSING or (value is None and shape.optional):
        return
    if isinstance(value, Message):
        is_zero = not value.ByteSize()
    elif shape.repeated:
        is_zero = isinstance(value, list | dict) and not value
    else:
        is_zero = not shape.optional and value == _ZEROS.get(shape.kind.type, 0)
    if not is_zero:
        factory = "dict" if shape.key else "list"
        instead = f"= field(default_factory={factory})" if shape.repeated else "| None = None"
        raise DefinitionError(
            f"an unset field has its type's zero value, so its default cannot be {value!r}. Instead, write "
            f"`{name}: ... {instead}`, and choose the value where you read the field"
        )


def _add(message: DescriptorProto, full_name: str, name: str, number: int, shape: FieldType) -> None:
    kind = shape.kind
    if shape.key is not None:
        entry = message.nested_type.add(name=f"{_camel(name)}Entry")
        entry.options.map_entry = True
        for place, (part, one) in enumerate((("key", shape.key), ("value", kind)), 1):
            entry.field.add(name=part, number=place, label=ONE, type=one.type, type_name=one.type_name or None)
        kind = ValueType(MESSAGE, f".{full_name}.{entry.name}")
    label, type_name = MANY if shape.repeated else ONE, kind.type_name or None
    field = message.field.add(name=name, number=number, label=label, type=kind.type, type_name=type_name)
    if shape.optional and kind.type != MESSAGE:  # message fields always track presence
        field.proto3_optional = True
        field.oneof_index = len(message.oneof_decl)
        message.oneof_decl.add(name=f"_{name}")


def _camel(name: str) -> str:
    """Convert ``by_room`` to ``ByRoom``, as protobuf does for the entry type of a map."""
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))


@lru_cache(4096)
def number_of(name: str) -> int:
    """Derive the number of a field from its name.

    The first eight bytes of the name's SHA-256 hash are read as a big-endian integer, modulo the count of available
    numbers. Stored messages contain these numbers, so the rule is part of the wire format (docs/wire.md) and must never
    change.
    """
    number = FIRST + int.from_bytes(sha256(name.encode()).digest()[:8], "big") % PLACES
    return number if number < RESERVED.start else number + len(RESERVED)

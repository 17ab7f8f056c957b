"""Finds the unknown fields of a message at any depth, without visiting its rows in Python.

If a singular message field occurs several times, protobuf merges the occurrences, with their unknown fields. So the
merged view of a type declares each list or map of messages as one message, and protobuf collects the unknown fields of
all rows in one place.

A newer sender adds the same fields to every message. Once they are found to be harmless, the view declares them too,
and protobuf alone can tell that a later message holds nothing else.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple

from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.unknown_fields import UnknownFieldSet

from ._descriptor_compatibility import is_repeated
from ._wire_format import wire_fields

MAX_ADDED = 256
"""The view declares at most this many added fields, so that senders cannot make it grow without end."""
SAMPLE = 256
"""The number of unknown values that Python reads before protobuf removes all further values of the same fields."""
MAX_SAMPLES = 8
_RESERVED_NUMBERS = range(19_000, 20_000)
_UNCHECKED: dict[int, Any] = {Field.TYPE_STRING: Field.TYPE_BYTES, Field.TYPE_ENUM: Field.TYPE_INT32}
"""Types with the same wire type, whose values protobuf does not validate."""
_BY_WIRE_TYPE = {0: Field.TYPE_UINT64, 1: Field.TYPE_FIXED64, 2: Field.TYPE_BYTES, 5: Field.TYPE_FIXED32}

type _Added = Mapping[tuple[str, int], Any]
"""The field type of each added field, by the full name of its message and its number."""


class UnknownFields(NamedTuple):
    """The unknown fields of all messages at one path, such as ``Order.lines``.

    Attributes:
        descriptor: The type of these messages.
        wire_types: The wire type of each unknown field, by its number.
        has_declared: Whether any of these messages has a value in a declared field or in an extension.
    """

    path: str
    descriptor: Any
    wire_types: Mapping[int, int]
    has_declared: bool


class MergedView:
    """The merged view of one message type."""

    def __init__(self, descriptor: Any) -> None:
        self._descriptor = descriptor
        self._added: _Added = {}
        self._kind: Any = None  # It is built on first use, because a program declares more types than it receives.

    def unknown_fields(self, data: bytes) -> list[UnknownFields]:
        """Return the unknown fields of a valid message. Fields that were passed to `accept` may be missing."""
        kind = self._kind
        if kind is None:
            kind = self._kind = _view_class(self._descriptor, self._added)
        # Comparing sizes is protobuf's quickest way to find unknown fields at any depth.
        merged = kind.FromString(data)
        size = len(merged.SerializeToString())  # The pure Python protobuf caches the result of `ByteSize`.
        merged.DiscardUnknownFields()
        if len(merged.SerializeToString()) == size:
            return []
        return list(_collect(self._descriptor, kind.FromString(data), self._descriptor.full_name))

    def accept(self, harmless: list[UnknownFields]) -> None:
        """Declare these fields in the view. None of them may have a number that its message declares."""
        found = {
            (each.descriptor.full_name, number): _BY_WIRE_TYPE[wire_type]
            for each in harmless
            for number, wire_type in each.wire_types.items()
            if _can_declare(number, wire_type)
        }
        added = {**found, **self._added}
        if len(self._added) < len(added) <= MAX_ADDED:
            self._added = added
            self._kind = None


def _can_declare(number: int, wire_type: int) -> bool:
    return wire_type in _BY_WIRE_TYPE and number not in _RESERVED_NUMBERS


def _collect(descriptor: Any, merged: Any, path: str) -> Iterator[UnknownFields]:
    """Yield the unknown fields at each path. This clears the known fields of `merged`."""
    fields = descriptor.fields_by_number
    declared = [(fields[field.number], value) for field, value in merged.ListFields() if field.number in fields]
    for field, value in declared:
        if field.type == Field.TYPE_MESSAGE:
            yield from _collect(field.message_type, value, f"{path}.{field.name}")
    if wire_types := _unknown_wire_types(merged):
        has_extension = any(start <= each < end for start, end in descriptor.extension_ranges for each in wire_types)
        yield UnknownFields(path, descriptor, wire_types, bool(declared) or has_extension)


def _unknown_wire_types(merged: Any) -> dict[int, int]:
    """Return the wire type of each unknown field, by its number. This clears the known fields of `merged`.

    An added field has a value in every row. We therefore read only a sample in Python, and parse the unknown values
    again with a class that declares the fields of the sample. Only the values of other fields remain unknown.
    """
    found: dict[int, int] = {}
    for _ in range(MAX_SAMPLES):
        for field, _value in merged.ListFields():
            merged.ClearField(field.name)
        data = merged.SerializeToString()
        sample = [(number, wire_type) for number, wire_type, _, _ in islice(wire_fields(data), SAMPLE)]
        if len(sample) < SAMPLE:
            break
        found.update(sample)
        merged = _flat_class(dict(sample)).FromString(data)
    unknown: Any = UnknownFieldSet(merged)
    return found | {each.field_number: each.wire_type for each in unknown}


def _flat_class(wire_types: Mapping[int, int]) -> Any:
    file = FileDescriptorProto(name="view.proto", syntax="proto2")
    view = file.message_type.add(name="View0")
    for number, wire_type in wire_types.items():
        if _can_declare(number, wire_type):
            _declare(view, number, _BY_WIRE_TYPE[wire_type])
    return _first_class(file)


def _view_class(root: Any, added: _Added) -> Any:
    file = FileDescriptorProto(name="view.proto", syntax="proto2")  # In proto2, a zero counts as a field that is set.
    types = [root]
    for index, descriptor in enumerate(types):  # The list grows while we find further types.
        view = file.message_type.add(name=f"View{index}")
        for field in descriptor.fields:
            if field.type == Field.TYPE_GROUP:
                continue
            copy = _declare(view, field.number, _UNCHECKED.get(field.type, field.type))
            if copy.type == Field.TYPE_MESSAGE:
                if field.message_type not in types:
                    types.append(field.message_type)
                copy.type_name = f".View{types.index(field.message_type)}"
            elif is_repeated(field) and copy.type != Field.TYPE_BYTES:  # Only a list accepts packed numbers.
                copy.label = Field.LABEL_REPEATED
        for (type_name, number), field_type in added.items():
            if type_name == descriptor.full_name:
                _declare(view, number, field_type)
    return _first_class(file)


def _first_class(file: FileDescriptorProto) -> Any:
    pool = DescriptorPool()
    pool.Add(file)
    return GetMessageClass(pool.FindMessageTypeByName("View0"))


def _declare(view: Any, number: int, field_type: Any) -> Field:
    return view.field.add(name=f"field{number}", number=number, type=field_type, label=Field.LABEL_OPTIONAL)

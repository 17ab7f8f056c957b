"""Detects that a release has renamed a field of a message that a step has returned.

The number of a declared field is derived from its name, so the renamed field would silently be zero. The value alone
does not show whether a field was renamed or removed, so a stored message also lists the derived numbers of its type.
Fields with explicit numbers are not listed, because renaming them is harmless.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet

from ...declared._class_parser import number_of
from ...declared._descriptor_compatibility import is_repeated, map_fields
from ._codec import StepOutcome


def with_field_numbers(outcome: bytes, value: object) -> bytes:
    """Add the derived field numbers to the encoded form of a value, if the value is a message."""
    if not isinstance(value, Message):
        return outcome
    return outcome + StepOutcome(derived_numbers=_derived_numbers(value.DESCRIPTOR)).SerializeToString()


def check_field_numbers(stored: StepOutcome, value: Any) -> None:
    """Raise `TypeError` if a decoded message has both a new field and a stored value that belongs to no field."""
    old = set(stored.derived_numbers)
    if not old or old.issuperset(_derived_numbers(value.DESCRIPTOR)):
        return
    for message in _messages_in(value):
        unknown: Any = UnknownFieldSet(message)
        lost = [each.field_number for each in unknown if each.field_number in old]
        added = [each.name for each in message.DESCRIPTOR.fields if _is_derived(each) and each.number not in old]
        if lost and added:
            raise TypeError(
                f"{message.DESCRIPTOR.name} has the field {added[0]!r} instead of a stored field. If you have renamed "
                f"that field, keep its number with `field(number={lost[0]})`"
            )


def _is_derived(field: Any) -> bool:
    return field.number == number_of(field.name)


@lru_cache(1024)
def _derived_numbers(root: Any) -> tuple[int, ...]:
    descriptors = [root]
    for descriptor in descriptors:
        for field in descriptor.fields:
            if field.message_type is not None and field.message_type not in descriptors:
                descriptors.append(field.message_type)
    return tuple(sorted({field.number for each in descriptors for field in each.fields if _is_derived(field)}))


def _messages_in(message: Any) -> Iterator[Any]:
    yield message
    for field, value in message.ListFields():
        members = value.values() if map_fields(field) else value
        for member in members if is_repeated(field) else [value]:
            if isinstance(member, Message):
                yield from _messages_in(member)

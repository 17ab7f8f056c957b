"""Decides whether a class would misread a stored message. Does no I/O.

A stored message does not say which class has written it. Each release therefore records the fields that it declares,
and keeps the declarations of the releases before it, because a rename can take two releases. A new class is compared
with each of them. A difference alone is harmless, and matters only for a message that has a value in the changed field.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from math import inf
from typing import Any, NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from ... import _upward as upward
from ...declared._descriptor_compatibility import map_fields
from ...declared._field_lists import REPEATED, field_type, fields_of
from ._codec import EntityField, EventFields

MAX_EARLIER = 8
"""The number of replaced declarations that a history keeps."""
LATE_SENDER_S = 30 * 86400.0
"""Senders may keep using a declaration for this long after the receiver has replaced it."""
_BUILT_IN_TYPES = ("agentbus.wire.", "google.protobuf.")
_VARINT, _FIXED64, _LENGTH, _GROUP, _FIXED32 = 0, 1, 2, 3, 5
_WIRE_TYPES = {
    **dict.fromkeys(("double", "fixed64", "sfixed64"), _FIXED64),
    **dict.fromkeys(("string", "bytes", "message", "map"), _LENGTH),
    **dict.fromkeys(("float", "fixed32", "sfixed32"), _FIXED32),
    "group": _GROUP,
}
"""The wire type of each field type that is not a varint."""


def can_change(descriptor: Any) -> bool:
    """Return whether a message type belongs to the application."""
    return not descriptor.full_name.startswith(_BUILT_IN_TYPES)


def with_declaration(history: EventFields | None, descriptor: Any, now_s: float) -> EventFields:
    """Return the history that a release records after it has passed the comparison.

    The comparison has shown that no stored message depends on a conflicting declaration, so those are dropped.
    """
    result = EventFields(fields=fields_of(descriptor))
    for each in _declarations(history):
        if each.fields != result.fields and not any(upward.message_changes(each.fields, descriptor)):
            result.earlier.add(fields=each.fields, replaced_s=each.replaced_s or now_s)
    del result.earlier[MAX_EARLIER:]
    return result


def _declarations(history: EventFields | None) -> list[EventFields]:
    """Return the declarations, newest first. Any member can write a record, so malformed ones are left out."""
    recorded = [] if history is None else [history, *history.earlier]
    return [each for each in recorded if all(field.numbers for field in each.fields)]


class _FieldChange(NamedTuple):
    old: EntityField
    declaration: Sequence[EntityField]
    refusal: upward.Refusal
    until_s: float


class FieldChanges:
    """The conflicts between a class and a history. It is false if there are none.

    Attributes:
        until_s: No message that was stored after this Unix time is affected.
    """

    def __init__(self, history: EventFields | None, descriptor: Any) -> None:
        self._root = descriptor
        current = fields_of(descriptor)
        self._changes = [
            _FieldChange(old, each.fields, refusal, each.replaced_s + LATE_SENDER_S if each.replaced_s else inf)
            for each in _declarations(history)
            if list(each.fields) != current
            for old, refusal in upward.message_changes(each.fields, descriptor)
        ]
        self.until_s = max((each.until_s for each in self._changes), default=0.0)

    def __bool__(self) -> bool:
        return bool(self._changes)

    def misread(self, payload: bytes | None, stored_s: float = 0.0) -> upward.Refusal | None:
        """Return why the class would misread a message. A payload of None is unknown, and may have any value."""
        changes = (each for each in self._changes if stored_s <= each.until_s)
        return next((each.refusal for each in changes if payload is None or self._affects(each, payload)), None)

    def _affects(self, change: _FieldChange, payload: bytes) -> bool:
        old = change.old
        container, depth = _deepest_container(self._root, old.numbers)
        number = old.numbers[depth]
        is_reached = depth == len(old.numbers) - 1
        new = container.fields_by_number.get(number)
        wire_types = _wire_types(old.type) if is_reached else {_LENGTH}
        known = {each.numbers[-1] for each in change.declaration if each.numbers[:-1] == old.numbers[:depth]}
        added = {each.number for each in container.fields} - known
        for message, values in _messages_in(self._root, payload):
            if message.full_name != container.full_name:
                continue
            if is_reached and new is not None and _moves_zero(old, new):
                return True
            # During a rename in two releases, senders set both fields.
            has_replacement = new is None and added and added <= {each.field_number for each in values}
            has_value = any(each.field_number == number and each.wire_type in wire_types for each in values)
            if has_value and not has_replacement:
                return True
        return False


def _deepest_container(message: Any, numbers: Sequence[int]) -> tuple[Any, int]:
    """Follow a path of field numbers as far as its messages exist. Return the last message, and its depth."""
    for depth, number in enumerate(numbers[:-1]):
        if (inner := getattr(message.fields_by_number.get(number), "message_type", None)) is None:
            return message, depth
        message = inner
    return message, len(numbers) - 1


def _wire_types(kind: str) -> set[int]:
    single = _WIRE_TYPES.get(kind.removeprefix(REPEATED), _VARINT)
    return {single, _LENGTH} if kind.startswith(REPEATED) else {single}


def _moves_zero(old: EntityField, new: Any) -> bool:
    """Return whether the member of an enum that a message stores as no value has another number now."""
    members = new.enum_type.values if field_type(new) == "enum" else ()
    return any(each.number != 0 and old.members.get(each.name) == 0 for each in members)


def _messages_in(root: Any, payload: bytes) -> Iterator[tuple[Any, list[Any]]]:
    """Yield the descriptor and the raw values of a message, and of each message inside it."""
    waiting = [(root, payload)]
    for descriptor, data in waiting:
        with suppress(DecodeError):  # A handler never receives such a message.
            unknown: Any = UnknownFieldSet(Empty.FromString(data))
            values = list(unknown)
            yield descriptor, values
            for value in values:
                inner = getattr(descriptor.fields_by_number.get(value.field_number), "message_type", None)
                if inner is not None and value.wire_type == _LENGTH:
                    waiting.append((inner, value.data))


def suspected_rename(descriptor: Any, payload: bytes) -> upward.Refusal | None:
    """Examine a message without a history, for an undeclared value beside a field without a value."""
    for message, values in _messages_in(descriptor, payload):
        numbers = {each.field_number for each in values}
        undeclared = sorted(numbers - set(message.fields_by_number))
        empty = [each.name for each in message.fields if each.number not in numbers and not map_fields(each)]
        if undeclared and empty:
            return upward.Refusal(
                f"one of them has a value in the undeclared field {undeclared[0]}, but no value in {', '.join(empty)}",
                f"If you have renamed the field, keep its number with `field(number={undeclared[0]})` or in the .proto "
                "file. Otherwise, declare the sender's field with that number until the next release.",
            )
    return None

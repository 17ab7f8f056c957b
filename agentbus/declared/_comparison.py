"""Compares the fields with which values were written with the class that reads them. Does no I/O.

This is the one comparison for states, stored messages and messages in transit. Fields are matched by their numbers, as
protobuf does. The names of message types therefore do not matter.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from ._field_lists import REPEATED, EntityField, field_type

_WIDER = {
    "bool": ("int32", "uint32", "int64", "uint64", "enum"),
    "enum": ("int32", "int64"),
    "int32": ("int64", "enum"),
    "int64": ("enum",),
    "uint32": ("int64", "uint64"),
    "sint32": ("sint64",),
    "string": ("bytes",),
}
"""The other types as which protobuf reads the values of a type."""
Conversions = Collection[tuple[str, str]]
"""Pairs of a written type and a declared type that the reader accepts in addition to protobuf's own rules."""
CONVERTED = (("int64", "double"),)
"""A declared class converts single numbers while it parses."""
CHECKED = (("double", "int64"), ("bytes", "string"), ("repeated bytes", "repeated string"))
"""The narrowings in which a value is either read exactly or fails to parse."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A reason why a reader would lose or misread the values of a field.

    Attributes:
        cause: A clause that follows "because".
        remedy: Whole sentences that say how to change the declaration.
    """

    cause: str
    remedy: str


def container_of(root: Any, stored: EntityField) -> Any:
    """Return the descriptor of the message that would contain a stored field, or None if that message is gone."""
    for number in stored.numbers[:-1]:
        root = getattr(root.fields_by_number.get(number), "message_type", None)
        if root is None:
            break
    return root


def is_missing(old: EntityField, root: Any) -> bool:
    """Whether the message that would contain a field has neither its number nor its name."""
    message = container_of(root, old)
    if message is None:
        return False
    return old.numbers[-1] not in message.fields_by_number and old.path.rpartition(".")[2] not in message.fields_by_name


def difference(old: EntityField, written: Sequence[EntityField], root: Any, accepted: Conversions) -> Difference | None:
    """Return how the message `root` would misread one of the `written` fields. A missing field is no difference."""
    if (message := container_of(root, old)) is None:  # The enclosing field accounts for this one.
        return None
    new = message.fields_by_number.get(old.numbers[-1])
    namesake = message.fields_by_name.get(old.path.rpartition(".")[2])
    if namesake is not None and namesake is not new and not message.GetOptions().map_entry:
        cause = f"the field {old.path!r} has the number {namesake.number} instead of {old.numbers[-1]}"
        return Difference(cause, "Restore its number.")
    if new is None:
        return None
    return _misread(old, new, accepted) or _shared_oneof(old, new, written)


def replacement(old: EntityField) -> Difference:
    """Return the difference for a field that has disappeared while another field has appeared."""
    return Difference(
        f"another field has replaced their field {old.path!r}",
        f"If you have renamed it, keep its number with `field(number={old.numbers[-1]})` or in the .proto file. "
        "Otherwise, keep the old field until no message has a value only in that field.",
    )


def is_readable(old: str, new: str, accepted: Conversions) -> bool:
    """Whether a field of the type `new` can read the values of the type `old`."""
    if (old, new) in accepted:
        return True
    if old.startswith(REPEATED) and not new.startswith(REPEATED):
        return False
    element = old.removeprefix(REPEATED)
    return new.removeprefix(REPEATED) in (element, *_WIDER.get(element, ()))


def _misread(old: EntityField, new: Any, accepted: Conversions) -> Difference | None:
    if old.retired:
        cause = f"the field {new.name!r} would receive the remaining values of the retired field {old.path!r}"
        return Difference(cause, "Give the new field another name and number.")
    if not is_readable(old.type, field_type(new), accepted):
        part = f"the {new.name} type of the map" if new.containing_type.GetOptions().map_entry else "the field"
        return Difference(f"{part} {old.path!r} has changed from {old.type} to {field_type(new)}", "Restore its type.")
    for member in new.enum_type.values if new.enum_type else ():
        if (before := old.members.get(member.name, member.number)) != member.number:
            cause = f"{member.name} in the field {old.path!r} has the value {member.number} instead of {before}"
            return Difference(cause, "Restore the values of the enum, and give new members unused values.")
    return None


def _shared_oneof(old: EntityField, new: Any, written: Sequence[EntityField]) -> Difference | None:
    if new.containing_oneof is None:
        return None
    rivals = [[*old.numbers[:-1], each.number] for each in new.containing_oneof.fields if each is not new]
    for other in written if rivals else ():
        if list(other.numbers) in rivals and not (old.oneof and old.oneof == other.oneof):
            cause = f"a oneof would keep only one of the stored fields {old.path!r} and {other.path!r}"
            return Difference(cause, "Move them out of the oneof.")
    return None

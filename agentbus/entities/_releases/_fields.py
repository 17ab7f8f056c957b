"""Compares the fields that stored states may contain with the state's class. Does no I/O.

A key that is never used keeps its bytes, so the record accumulates the fields of all releases of one `state_version`.
Fields are matched by their numbers, as protobuf does. The names of message types therefore do not matter.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from hashlib import blake2b
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from ...declared._field_lists import MAX_FIELDS, REPEATED, field_type, fields_of
from ...declared._message_base_class import declared
from ...storage._declarations import Refusal
from .._codec import EntityField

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
_CHECKED = (("double", "int64"), ("bytes", "string"), ("repeated bytes", "repeated string"))
"""The narrowings in which a value is either read exactly or fails to parse, which leaves its key unchanged."""


def described_fields(files: bytes, state: str) -> list[EntityField]:
    """Return the fields of a type in a serialized `FileDescriptorSet`, or none if the set does not describe it."""
    pool: Any = DescriptorPool()
    try:
        for file in FileDescriptorSet.FromString(files).file:
            pool.Add(file)
        return fields_of(pool.FindMessageTypeByName(state))
    except DecodeError, KeyError, TypeError:
        return []


def digest_of(fields: Sequence[EntityField]) -> bytes:
    """Return a digest that does not depend on the implementation of protobuf."""
    facts = [(list(each.numbers), each.path, each.type, each.oneof, sorted(each.members.items())) for each in fields]
    return blake2b(repr(facts).encode(), digest_size=16).digest()


def container_of(root: Any, stored: EntityField) -> Any:
    """Return the descriptor of the message that would contain a stored field, or None if that message is gone."""
    for number in stored.numbers[:-1]:
        root = getattr(root.fields_by_number.get(number), "message_type", None)
        if root is None:
            break
    return root


def differences(
    stored: Sequence[EntityField], root: Any, retired: Collection[str]
) -> Iterator[tuple[EntityField, Refusal]]:
    """Yield each stored field whose values the message `root` would lose or misread."""
    missing = sorted({*retired, *(each.path for each in stored if _is_missing(each, root))})
    for old in stored:
        if (message := container_of(root, old)) is None:  # The enclosing field accounts for this one.
            continue
        new = message.fields_by_number.get(old.numbers[-1])
        namesake = message.fields_by_name.get(old.path.rpartition(".")[2])
        if namesake is not None and namesake is not new and not message.GetOptions().map_entry:
            cause = f"the field {old.path!r} has the number {namesake.number} instead of {old.numbers[-1]}"
            yield old, Refusal(cause, "Restore its number.")
        elif new is not None:
            if refusal := _misread(old, new, root) or _shared_oneof(old, new, stored):
                yield old, refusal
        elif old.path not in retired:
            yield old, _removed(old, missing)


def message_changes(stored: Sequence[EntityField], root: Any) -> Iterator[tuple[EntityField, Refusal]]:
    """Like `differences`, for a reminder or an event.

    Such a message is short-lived, so removing a field is harmless. A field that disappears while another one
    appears counts as renamed, and so does a field whose name appears in another nested message.
    """
    old = {tuple(each.numbers): each for each in stored}
    new = {tuple(each.numbers): each for each in fields_of(root)}
    added = new.keys() - old.keys()
    added_names = {new[each].path.rpartition(".")[2] for each in added}
    yield from differences(stored, root, retired=[each.path for each in stored])
    for removed in sorted(old.keys() - new.keys()):
        has_moved = old[removed].path.rpartition(".")[2] in added_names
        if has_moved or any(each[:-1] == removed[:-1] for each in added):
            remedy = (
                f"If you have renamed it, keep its number with `field(number={removed[-1]})` or in the .proto file. "
                "Otherwise, keep the old field until the next release."
            )
            yield old[removed], Refusal(f"another field has replaced their field {old[removed].path!r}", remedy)


def _is_missing(old: EntityField, root: Any) -> bool:
    message = container_of(root, old)
    if message is None:
        return False
    return old.numbers[-1] not in message.fields_by_number and old.path.rpartition(".")[2] not in message.fields_by_name


def narrowed(written: Sequence[EntityField], reading: Sequence[EntityField]) -> Iterator[tuple[EntityField, Refusal]]:
    """Yield each field of `written` whose values a release with the fields `reading` would truncate."""
    types = {tuple(each.numbers): each.type for each in reading}
    for field in written:
        other = types.get(tuple(field.numbers), field.type)
        if not _is_readable(field.type, other, converts=True) and (field.type, other) not in _CHECKED:
            cause = f"a later release has changed the field {field.path!r} from {other} to {field.type}"
            yield field, Refusal(cause, "Give the field that type in this release too.")


def _removed(old: EntityField, missing: Sequence[str]) -> Refusal:
    return Refusal(
        f"the state lacks the stored field {old.path!r}",
        f"To keep its values, declare the field again. If you have renamed it, keep its number with "
        f"`field(number={old.numbers[-1]})` or in the .proto file. To delete the values of all missing fields, write "
        f"`retired_fields = {tuple(missing)!r}` in the class.",
    )


def _misread(old: EntityField, new: Any, root: Any) -> Refusal | None:
    if old.retired:
        cause = f"the field {new.name!r} would receive the remaining values of the retired field {old.path!r}"
        return Refusal(cause, "Give the new field another name and number.")
    if not _is_readable(old.type, field_type(new), converts=root.full_name in declared()):
        part = f"the {new.name} type of the map" if new.containing_type.GetOptions().map_entry else "the field"
        return Refusal(f"{part} {old.path!r} has changed from {old.type} to {field_type(new)}", "Restore its type.")
    for member in new.enum_type.values if new.enum_type else ():
        if (before := old.members.get(member.name, member.number)) != member.number:
            cause = f"{member.name} in the field {old.path!r} has the value {member.number} instead of {before}"
            return Refusal(cause, "Restore the values of the enum, and give new members unused values.")
    return None


def _is_readable(old: str, new: str, *, converts: bool) -> bool:
    if converts and (old, new) == ("int64", "double"):  # A declared class converts single numbers while it parses.
        return True
    if old.startswith(REPEATED) and not new.startswith(REPEATED):
        return False
    element = old.removeprefix(REPEATED)
    return new.removeprefix(REPEATED) in (element, *_WIDER.get(element, ()))


def _shared_oneof(old: EntityField, new: Any, stored: Sequence[EntityField]) -> Refusal | None:
    if new.containing_oneof is None:
        return None
    rivals = [[*old.numbers[:-1], each.number] for each in new.containing_oneof.fields if each is not new]
    for other in stored if rivals else ():
        if list(other.numbers) in rivals and not (old.oneof and old.oneof == other.oneof):
            cause = f"a oneof would keep only one of the stored fields {old.path!r} and {other.path!r}"
            return Refusal(cause, "Move them out of the oneof.")
    return None


def merged(
    stored: Sequence[EntityField], current: Sequence[EntityField], retired: Collection[str], *, rollback: bool
) -> list[EntityField]:
    """Return the fields to record. A rollback keeps the wider types, because their values are still stored."""
    result = {tuple(each.numbers): EntityField.FromString(each.SerializeToString()) for each in stored}
    for field in result.values():
        field.retired = field.retired or field.path in retired
    for new in current:
        field = result.setdefault(tuple(new.numbers), EntityField())
        if not rollback or field.inherited or not field.type:
            field.numbers[:] = new.numbers
            field.type = new.type
            field.oneof = new.oneof
        field.members.update(new.members)
        field.path = new.path
        field.retired = False
        field.inherited = False
    return list(result.values())[:MAX_FIELDS]

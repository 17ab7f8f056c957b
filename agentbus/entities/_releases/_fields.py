"""Compares the fields that stored states may contain with the state's class. Does no I/O.

A key that is never used keeps its bytes, so the record accumulates the fields of all releases of one `state_version`.
`declared._comparison` has the rules for a single field.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from hashlib import blake2b
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from ...declared._comparison import (
    CHECKED,
    CONVERTED,
    Difference,
    container_of,
    difference,
    is_missing,
    is_readable,
    replacement,
)
from ...declared._field_lists import MAX_FIELDS, fields_of
from ...declared._message_base_class import declared
from ...storage._declarations import Refusal
from .._codec import EntityField

__all__ = ["container_of", "described_fields", "differences", "digest_of", "merged", "message_changes", "narrowed"]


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


def differences(
    stored: Sequence[EntityField], root: Any, retired: Collection[str]
) -> Iterator[tuple[EntityField, Refusal]]:
    """Yield each stored field whose values the message `root` would lose or misread."""
    missing = sorted({*retired, *(each.path for each in stored if is_missing(each, root))})
    accepted = CONVERTED if root.full_name in declared() else ()
    for old in stored:
        if (found := difference(old, stored, root, accepted)) is not None:
            yield old, _refusal(found)
        elif is_missing(old, root) and old.path not in retired:
            yield old, _removed(old, missing)


def message_changes(stored: Sequence[EntityField], root: Any) -> Iterator[tuple[EntityField, Refusal]]:
    """Like `differences`, for a reminder or an event.

    Such a message is short-lived, so removing a field is harmless. A field that disappears while another one
    appears anywhere in the message counts as renamed.
    """
    old = {tuple(each.numbers): each for each in stored}
    new = {tuple(each.numbers) for each in fields_of(root)}
    yield from differences(stored, root, retired=[each.path for each in stored])
    if new - old.keys():
        for removed in sorted(old.keys() - new):
            yield old[removed], _refusal(replacement(old[removed]))


def _refusal(found: Difference) -> Refusal:
    return Refusal(found.cause, found.remedy)


def narrowed(written: Sequence[EntityField], reading: Sequence[EntityField]) -> Iterator[tuple[EntityField, Refusal]]:
    """Yield each field of `written` whose values a release with the fields `reading` would truncate."""
    types = {tuple(each.numbers): each.type for each in reading}
    for field in written:
        other = types.get(tuple(field.numbers), field.type)
        if not is_readable(field.type, other, (*CONVERTED, *CHECKED)):
            cause = f"a later release has changed the field {field.path!r} from {other} to {field.type}"
            yield field, Refusal(cause, "Give the field that type in this release too.")


def _removed(old: EntityField, missing: Sequence[str]) -> Refusal:
    return Refusal(
        f"the state lacks the stored field {old.path!r}",
        f"To keep its values, declare the field again. If you have renamed it, keep its number with "
        f"`field(number={old.numbers[-1]})` or in the .proto file. To delete the values of all missing fields, write "
        f"`retired_fields = {tuple(missing)!r}` in the class.",
    )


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

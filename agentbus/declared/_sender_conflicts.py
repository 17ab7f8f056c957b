"""Refuses a message that its receiver would misread, because its sender declares the type differently.

The bytes of a message cannot reveal a renamed field, which looks like one unknown value and one zero. Every frame
therefore carries its sender's declaration. `parser_for` compares each pair of a declaration and a class once. Without a
conflict, it returns the class's own `FromString`. Otherwise it returns a parser that refuses the messages that have a
value in a conflicting field.

A reply or a job is parsed after its frame is gone. With an unfamiliar declaration, it becomes an `IdentifiedPayload`.
The bytes of a payload never change, because ids, receipts and records of calls are derived from them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any

from google.protobuf import descriptor_pool
from google.protobuf.message import DecodeError, Message

from ..errors import SchemaMismatch
from ._class_parser import FOLDER
from ._codec import MAX_BYTES, Declaration, declaration_of, decode, encode, field_at
from ._comparison import CHECKED, CONVERTED, Conversions, Difference, difference, replacement
from ._field_lists import MAX_FIELDS, EntityField
from ._message_base_class import Message as DeclaredMessage
from ._wire_format import LENGTH, read_varint, varint, wire_fields

MAX_DEPTH = 100
"""Protobuf refuses to parse a message that is nested more deeply."""
MAX_DECLARATIONS = 64
"""The number of senders' declarations whose results are stored for each class."""
_DECLARATION_TAG = varint(19_000 << 3 | LENGTH)
"""Protobuf reserves this field number, so no message declares it."""
_UNREADABLE = Difference(
    "their declaration is damaged or too large to compare",
    f"Give the sender and the receiver the same declaration, or use fewer than {MAX_FIELDS} fields.",
)


class ConflictingDeclaration(SchemaMismatch):
    """The receiver would misread a message, because the sender declares its type differently."""


class IdentifiedPayload(bytes):
    """A serialized message, together with the declaration of its sender."""

    declaration: bytes


@dataclass(slots=True)
class _Conflicts:
    """The result of comparing one of the sender's types with the type that reads it.

    Attributes:
        always: Applies to every message of this type, because even a missing value would be misread.
        by_number: Applies to the messages that have a value with this number.
        nested: The results for the fields that are messages on both sides. A recursive type forms a cycle.
    """

    always: Difference | None = None
    by_number: dict[int, Difference] = field(default_factory=dict[int, Difference])
    nested: dict[int, _Conflicts] = field(default_factory=dict[int, "_Conflicts"])


class Parsers[M: Message](dict[bytes, Callable[[bytes], M]]):
    """The results of `parser_for` for one class, by the sender's declaration. A missing one is added on lookup."""

    def __init__(self, kind: type[M]) -> None:
        super().__init__()
        self._kind = kind

    def __missing__(self, declaration: bytes) -> Callable[[bytes], M]:
        parser = _new_parser(self._kind, declaration)
        if len(declaration) <= MAX_BYTES:
            if len(self) >= MAX_DECLARATIONS:
                del self[next(iter(self))]
            self[declaration] = parser
        return parser


@lru_cache(4096)
def parsers_of(kind: Any) -> Parsers[Any]:
    """Return the parsers of a class, which all its receivers in this process share."""
    return Parsers(kind)


def parser_for[M: Message](kind: type[M], declaration: bytes) -> Callable[[bytes], M]:
    """Return a function that parses one sender's messages. It raises `ConflictingDeclaration` and `DecodeError`."""
    return parsers_of(kind)[declaration]


def is_generated(kind: Any) -> bool:
    """Whether a class comes from a `.proto` file, and therefore follows protobuf's own rules."""
    # A gateway or a command builds its classes from the descriptors of declared classes, whose files keep their names.
    return not kind.DESCRIPTOR.file.name.startswith(FOLDER)


def is_unfamiliar(type_name: str, declaration: bytes) -> bool:
    """Whether a sender has a declaration, and it is not the one that this process has imported."""
    return bool(declaration) and declaration != _imported_declaration(type_name)


def identified(payload: bytes, declaration: bytes) -> bytes:
    """Return equal bytes from which `parse_identified` can take the declaration."""
    if not declaration:
        return payload
    result = IdentifiedPayload(payload)
    result.declaration = declaration
    return result


def parse_identified[M: Message](kind: type[M], payload: bytes) -> M:
    """Parse plain bytes or the result of `identified`. Raises `ConflictingDeclaration` and `DecodeError`."""
    if type(payload) is IdentifiedPayload:
        return parser_for(kind, payload.declaration)(payload)
    return kind.FromString(payload)


def with_declaration(message: Message) -> bytes:
    """Serialize a message that travels without a frame. Other readers skip the declaration as an unknown field."""
    declaration = declaration_of(type(message))
    prefix = _DECLARATION_TAG + varint(len(declaration)) + declaration if declaration else b""
    return prefix + message.SerializeToString()


def parse_with_declaration[M: Message](kind: type[M], data: bytes) -> M:
    """Parse plain bytes or the result of `with_declaration`. Raises `ConflictingDeclaration` and `DecodeError`."""
    if not data.startswith(_DECLARATION_TAG):
        return kind.FromString(data)
    length, start = read_varint(data, len(_DECLARATION_TAG))
    return parser_for(kind, data[start : start + length])(data[start + length :])


@lru_cache(256)  # The cache is small, because senders choose the strings that it keeps.
def _imported_declaration(type_name: str) -> bytes:
    try:
        return encode(descriptor_pool.Default().FindMessageTypeByName(type_name))
    except KeyError:
        return b""


def _new_parser(kind: Any, declaration: bytes) -> Callable[[bytes], Any]:
    if is_generated(kind) or not declaration or declaration == declaration_of(kind):
        return kind.FromString
    accepted = (*CONVERTED, *CHECKED) if issubclass(kind, DeclaredMessage) else ()
    try:
        conflicts = _compare(decode(declaration), kind.DESCRIPTOR, accepted)
    except DecodeError:
        conflicts = _Conflicts(always=_UNREADABLE)
    return kind.FromString if conflicts is None else partial(_parse_unless_misread, kind, conflicts)


def _compare(declaration: Declaration, root: Any, accepted: Conversions) -> _Conflicts | None:
    """Compare each of the sender's types once with each type that reads it. Return None if nothing conflicts."""
    results = {(0, root): _Conflicts()}
    pairs = [(0, root, EntityField())]
    removed: list[tuple[_Conflicts, EntityField]] = []
    has_added_field = False
    compared = 0
    for position, reader, parent in pairs:  # The list grows during the loop.
        conflicts = results[position, reader]
        fields = declaration.types[position].fields
        compared += len(fields)
        if compared > MAX_FIELDS or len(parent.numbers) > MAX_DEPTH:
            return _Conflicts(always=_UNREADABLE)
        written = [field_at(parent, each) for each in fields]
        has_added_field |= bool(set(reader.fields_by_number) - {old.numbers[-1] for old in written})
        for sent, old in zip(fields, written, strict=True):
            new = reader.fields_by_number.get(old.numbers[-1])
            if (found := difference(old, written, root, accepted)) is not None:
                _note(conflicts, old, reader, found)
            elif new is None:
                removed.append((conflicts, old))
            elif new.message_type is not None and sent.HasField("message"):
                pair = sent.message, new.message_type
                if pair not in results:
                    results[pair] = _Conflicts()
                    pairs.append((*pair, old))
                conflicts.nested[new.number] = results[pair]
    if has_added_field:
        for conflicts, old in removed:
            conflicts.by_number[old.numbers[-1]] = replacement(old)
    return results[0, root] if any(each.always or each.by_number for each in results.values()) else None


def _note(conflicts: _Conflicts, old: EntityField, reader: Any, found: Difference) -> None:
    """Record which messages a difference affects."""
    conflicts.by_number[old.numbers[-1]] = found
    namesake = reader.fields_by_name.get(old.path.rpartition(".")[2])
    if namesake is not None and not reader.GetOptions().map_entry:
        conflicts.by_number.setdefault(namesake.number, found)  # It would receive the value of another field.
    new = reader.fields_by_number.get(old.numbers[-1])
    members = new.enum_type.values if new is not None and new.enum_type is not None else ()
    has_moved_zero = any(member.number and old.members.get(member.name) == 0 for member in members)
    if has_moved_zero and old.type == "enum" and not old.oneof:  # Protobuf does not write a zero.
        conflicts.always = found


def _parse_unless_misread[M: Message](kind: type[M], conflicts: _Conflicts, payload: bytes) -> M:
    if (found := _first_conflict(conflicts, payload, 0)) is not None:
        raise ConflictingDeclaration(
            f"this release cannot read the sender's {kind.DESCRIPTOR.full_name} messages, because {found.cause}. "
            f"{found.remedy}"
        )
    return kind.FromString(payload)


def _first_conflict(conflicts: _Conflicts, payload: bytes, depth: int) -> Difference | None:
    if conflicts.always is not None:
        return conflicts.always
    if depth > MAX_DEPTH:
        raise DecodeError(f"The message is nested more than {MAX_DEPTH} levels deep.")
    for number, wire_type, value, _ in wire_fields(payload):
        found = conflicts.by_number.get(number)
        if found is None and wire_type == LENGTH and number in conflicts.nested:
            found = _first_conflict(conflicts.nested[number], value, depth + 1)
        if found is not None:
            return found
    return None

"""Detects misspelt names in JSON messages, and accepts loosely written times. Does no I/O.

Protobuf's JSON mapping ignores unknown fields, because a newer client may send them. But an unknown name that resembles
a missing field is probably a misspelling, and ignoring it would change the meaning of the message. Protobuf also
ignores unknown enum values, which this module always rejects.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, cast

from google.protobuf import descriptor_pool, json_format
from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message

from ...declared._descriptor_compatibility import TIMESTAMP, fields_by_json_name, is_repeated, map_fields
from ...declared._scalar_conversion import rfc3339
from ...errors import SchemaMismatch

SHORTEST = 4
"""The minimum length of a field name that is checked for misspellings. Shorter names are too similar to one another."""
COMPARED = 100
"""The maximum number of unknown names that are checked in one message. More would be slow, and are not typos."""
SHOWN = 10
"""The maximum number of enum values that an error lists."""
_WORD = re.compile(r"[A-Z]*[a-z]+|[A-Z]+|[0-9]+")
_ANY = "google.protobuf.Any"


def check_names(kind: Descriptor, value: Any) -> None:
    """Check a JSON value that protobuf has already parsed as a message of type `kind`.

    Raises:
        SchemaMismatch: An unknown field resembles a missing one, or an enum value does not exist.
    """
    if kind.full_name == _ANY and value:
        inner = descriptor_pool.Default().FindMessageTypeByName(value["@type"].rpartition("/")[2])
        check_names(inner, value["value"] if _has_own_json(inner) else value)
    elif not _has_own_json(kind):
        _check_fields(kind, value)


def with_strict_times(kind: Descriptor, value: Any, path: str = "") -> Any:
    """Return a copy of a JSON value whose times have the form that protobuf parses.

    Values of the wrong shape stay as they are, for protobuf to report.

    Raises:
        ValueError: a time has no zone or is not a time. The error names the field.
    """
    path = path or kind.name
    if kind.full_name == TIMESTAMP and isinstance(value, str):
        try:
            return rfc3339(value)
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from None
    if _has_own_json(kind) or not isinstance(value, dict):
        return value
    copy = dict(cast("dict[str, Any]", value))
    for key, field in fields_by_json_name(kind).items():
        for name in {key} if field.is_extension else {key, field.name}:
            if name in copy:
                copy[name] = _field_with_strict_times(field, copy[name], f"{path}.{field.name}")
    return copy


def _field_with_strict_times(field: FieldDescriptor, value: Any, path: str) -> Any:
    entry = map_fields(field)
    kind: Descriptor | None = (entry[1] if entry else field).message_type
    if kind is None:
        return value
    if not is_repeated(field):
        return with_strict_times(kind, value, path)
    if entry and isinstance(value, dict):
        members = cast("dict[str, Any]", value).items()
        return {key: with_strict_times(kind, item, f"{path}[{key[:60]!r}]") for key, item in members}
    if not entry and isinstance(value, list):
        items = enumerate(cast("list[Any]", value))
        return [with_strict_times(kind, item, f"{path}[{index}]") for index, item in items]
    return cast("object", value)


def parse_with_loose_times(message: Message, body: bytes) -> None:
    """Parse JSON into the message, ignoring unknown fields. Raises what protobuf and `with_strict_times` raise."""
    parse = partial(json_format.Parse, message=message, ignore_unknown_fields=True, max_recursion_depth=64)
    try:
        parse(body)
    except json_format.ParseError as error:
        try:
            value = json.loads(body)
        except ValueError:
            raise error from None
        strict = with_strict_times(cast("Descriptor", message.DESCRIPTOR), value)
        if strict == value:
            raise
        message.Clear()
        parse(json.dumps(strict))


def _has_own_json(kind: Descriptor) -> bool:
    """Return whether the JSON mapping has a special form for the type, such as a string for a timestamp."""
    return kind.full_name.startswith("google.protobuf.")


def _check_fields(kind: Descriptor, value: Mapping[str, Any]) -> None:
    by_json_name: dict[str, FieldDescriptor] = fields_by_json_name(kind)
    unknown: list[str] = []
    missing = {field.number: field for field in kind.fields}
    for name, item in value.items():
        field = by_json_name.get(name) or kind.fields_by_name.get(name)
        if field is None:
            unknown.append(name)
        elif item is not None:
            missing.pop(field.number, None)
            _check_value(field, item)
    for name in unknown[:COMPARED]:
        for field in missing.values():
            known = field.name if "_" in name else field.json_name
            if resembles(name, known):
                raise SchemaMismatch(
                    f"{kind.full_name} has no field {name!r}: did you mean {known!r}? If not, send {known!r}, too"
                )


def _check_value(field: FieldDescriptor, value: Any) -> None:
    kind: Descriptor | None = field.message_type
    items: Iterable[Any]
    if kind is not None and kind.GetOptions().map_entry:
        field = kind.fields_by_name["value"]
        kind, items = field.message_type, value.values()
    else:
        items = cast("list[Any]", value) if isinstance(value, list) else (value,)
    if kind is not None:
        for item in items:
            check_names(kind, item)
    elif field.enum_type is not None:
        for item in items:
            _check_enum(field.enum_type, item)


def _check_enum(kind: EnumDescriptor, value: Any) -> None:
    if kind.values_by_name.get(value) is not None:
        return
    with suppress(ValueError):
        if kind.values_by_number.get(int(value)) is not None:
            return
    names = [each.name for each in kind.values]
    shown = ", ".join(names[:SHOWN]) + (" and others" if len(names) > SHOWN else "")
    raise SchemaMismatch(f"{kind.full_name} has no value {value!r}. Use one of {shown}")


def resembles(name: str, known: str) -> bool:
    """Return whether `name` is probably a misspelling of `known`.

    That is the case if they differ only in case and underscores, or in one letter that is wrong, missing, added or
    swapped with its neighbour. First letters, digits and one-letter words do distinguish fields, as in `height` and
    `weight`, `line_1` and `line_2`, or `position_x` and `position_y`.
    """
    ours, theirs = _letters(known), _letters(name)
    if ours == theirs:
        return True
    if len(ours) < SHORTEST or abs(len(ours) - len(theirs)) > 1:
        return False
    letters = enumerate(zip(ours, theirs, strict=False))
    at = next((place for place, (one, other) in letters if one != other), min(len(ours), len(theirs)))
    ours, theirs = ours[at:], theirs[at:]
    if ours[:2] == theirs[1::-1]:
        return ours[2:] == theirs[2:]
    if ours == theirs[1:]:
        odd = theirs[0]
    elif ours[1:] == theirs:
        odd = ours[0]
    elif ours[1:] == theirs[1:] and not _one_letter_word_differs(name, known):
        odd = ours[0] + theirs[0]
    else:
        return False
    return at > 0 and not any(map(str.isdecimal, odd))


def _letters(name: str) -> str:
    return name.replace("_", "").replace("-", "").lower()


def _one_letter_word_differs(name: str, known: str) -> bool:
    pairs = zip(_WORD.findall(name), _WORD.findall(known), strict=False)
    return any(len(one) == len(other) == 1 and one.lower() != other.lower() for one, other in pairs)

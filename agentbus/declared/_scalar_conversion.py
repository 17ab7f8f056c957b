"""Converts Python values for scalar and timestamp fields. Every function raises `ValueError` with the cause.

Times are accepted in the forms that people and databases write. protobuf itself accepts only strict RFC 3339, and its
error for a missing time zone does not name the cause.
"""

from __future__ import annotations

import re
import reprlib
import sys
from base64 import b64decode
from contextlib import suppress
from datetime import UTC, date, datetime, time
from decimal import Decimal, InvalidOperation
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from numbers import Integral, Real
from pathlib import PurePath
from typing import Any, cast
from uuid import UUID

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.timestamp_pb2 import Timestamp

from ..errors import meant

_TIME = re.compile(
    r"(?P<date>\d{4}-\d\d-\d\d)"
    r"(?:[T ](?P<clock>\d\d:\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?"
    r" ?(?:(?P<utc>Z|UTC)|(?P<hours>[+-]\d\d)(?::?(?P<minutes>\d\d))?)?)?",
    re.ASCII | re.IGNORECASE,
)
_SHOWN_MEMBERS = 20
FLOAT_MAX = {Field.CPPTYPE_FLOAT: 3.4028234663852886e38, Field.CPPTYPE_DOUBLE: sys.float_info.max}
_PRINTED_FLOAT_MAX = 3.4028235e38
"""The largest 32-bit float as `to_dict` returns it."""
_INTEGERS: set[type] = {int}
_PLAIN_TYPES: dict[int, set[type]] = {
    Field.TYPE_FLOAT: {float, int},
    Field.TYPE_DOUBLE: {float, int},
    Field.TYPE_BOOL: {bool},
    Field.TYPE_STRING: {str},
    Field.TYPE_BYTES: {bytes},
    Field.TYPE_ENUM: set(),
}


def scalar(field: Any, value: Any) -> Any:
    """Return the value in the type that protobuf stores in the field."""
    if field.enum_type is not None:
        return _member(field.enum_type, value)
    if isinstance(value, Enum):
        value = value.value
    if field.type == field.TYPE_BYTES:
        return _bytes(value)
    if field.type == field.TYPE_STRING:
        return _string(value)
    if field.type == field.TYPE_BOOL:
        return _bool(value)
    if field.cpp_type in (field.CPPTYPE_DOUBLE, field.CPPTYPE_FLOAT):
        return _float(value, single=field.cpp_type == field.CPPTYPE_FLOAT)
    bits = 32 if field.cpp_type in (field.CPPTYPE_INT32, field.CPPTYPE_UINT32) else 64
    lowest = 0 if field.cpp_type in (field.CPPTYPE_UINT32, field.CPPTYPE_UINT64) else -(2 ** (bits - 1))
    return _integer(value, lowest, lowest + 2**bits - 1)


def are_plain(field: Any, values: list[Any]) -> bool:
    """Whether `scalar` would change none of the values, so that protobuf can check and store them all at once."""
    if not set(map(type, values)) <= _PLAIN_TYPES.get(field.type, _INTEGERS):
        return False
    # protobuf would turn a number that is too large into infinity.
    largest = FLOAT_MAX.get(field.cpp_type)
    return largest is None or all(map(largest.__ge__, map(abs, cast("list[float]", values))))


def map_key(field: Any, key: Any) -> Any:
    """Like `scalar`, but JSON writes the keys of a map as strings."""
    return key == "true" if field.type == field.TYPE_BOOL and key in ("true", "false") else scalar(field, key)


def unexpected(wanted: str, value: object) -> ValueError:
    """The error for a value of the wrong type."""
    if value is None:
        return ValueError(f"expected {wanted}, but received None.")
    return ValueError(f"expected {wanted}, but received {reprlib.repr(value)} ({type(value).__name__}).")


def as_string(value: Any) -> str | None:
    """The usual string of a UUID, a decimal, a date or a similar value. None for other values."""
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, Decimal):
        return format(value, "f") if abs(value.adjusted()) < 100 else str(value)
    is_url = hasattr(value, "unicode_string")  # pydantic's URL types
    return str(value) if is_url or isinstance(value, UUID | PurePath | IPv4Address | IPv6Address) else None


def _string(value: Any) -> str:
    text = value if isinstance(value, str) else as_string(value)
    if text is None:
        raise unexpected("a string", value)
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError("the string has a lone surrogate, which UTF-8 cannot encode.") from None
    return text


def _bytes(value: Any) -> bytes:
    if isinstance(value, str):
        digits = "".join(value.split()).rstrip("=").replace("-", "+").replace("_", "/")
        with suppress(ValueError):
            return b64decode(digits + "=" * (-len(digits) % 4), validate=True)
    elif isinstance(value, bytes | bytearray) or type(value) is memoryview:
        return bytes(value)
    raise unexpected("bytes or a base64 string", value)


def _bool(value: Any) -> bool:
    if isinstance(value, bool) or getattr(value, "dtype", None) == "bool":  # numpy has its own type
        return bool(value)
    if isinstance(value, int) and value in (0, 1):  # SQLite and MySQL have no boolean type
        return bool(value)
    raise unexpected("true or false", value)


def _float(value: Any, *, single: bool) -> float:
    if isinstance(value, bool) or not isinstance(value, (float, int, str, Decimal, Real)):
        raise unexpected("a number", value)
    try:
        number = float(value)
    except ValueError, OverflowError:
        raise unexpected("a number", value) from None
    if single and _PRINTED_FLOAT_MAX < abs(number) < float("inf"):
        raise ValueError(f"{number} is too large for a 32-bit float.")
    return number


def _integer(value: Any, lowest: int, highest: int) -> int:
    if type(value) is int and lowest <= value <= highest:
        return value
    if isinstance(value, bool) or not isinstance(value, Real | Decimal | str):
        raise unexpected("an integer", value)
    try:
        exact = Decimal(int(value) if isinstance(value, Integral) else str(value))
    except InvalidOperation:
        raise unexpected("an integer", value) from None
    if not exact.is_finite() or exact != exact.to_integral_value():
        raise unexpected("an integer", value)
    if not lowest <= exact <= highest:
        raise ValueError(f"{exact:.25g} is outside the field's range, {lowest} to {highest}.")
    return int(exact)


def _member(kind: Any, value: Any) -> int:
    """The number of an enum's member. A Python enum is matched by its name first, and then by its value."""
    for given in (value.name, value.value) if isinstance(value, Enum) else (value,):
        if isinstance(given, str) and given.isascii() and given in kind.values_by_name:
            return kind.values_by_name[given].number
    plain = value.value if isinstance(value, Enum) else value
    with suppress(ValueError):
        number = _integer(plain, -(2**31), 2**31 - 1)
        if number in kind.values_by_number or not kind.is_closed:
            return number
    names = [member.name for member in kind.values]
    choices = ", ".join(names[:_SHOWN_MEMBERS]) + (" and others" if len(names) > _SHOWN_MEMBERS else "")
    hint = meant(plain[:200], names) if isinstance(plain, str) else ""
    raise ValueError(f"{kind.name} has no member {reprlib.repr(plain)}{hint or '.'} Use one of {choices}.")


def timestamp(time: datetime | str) -> Timestamp:
    """Convert a time string, or a `datetime`, which is UTC if it has no zone. Raises `ValueError`."""
    converted = Timestamp()
    if isinstance(time, str):
        converted.FromJsonString(rfc3339(time))
    else:
        converted.FromDatetime(time.replace(tzinfo=UTC) if time.utcoffset() is None else time)
    return converted


def rfc3339(text: str) -> str:
    """Return the time in the form that protobuf parses. A space may stand in place of ``T``.

    Raises:
        ValueError: the string is not a time, or it has no time zone.
    """
    found = _TIME.fullmatch(text.strip())
    if found is None:
        raise ValueError(f"{text[:60]!r} is not a time. Write it as in '2026-01-31T12:00:00Z'.")
    fraction = f".{found['fraction'][:9]}" if found["fraction"] else ""
    local = f"{found['date']}T{found['clock'] or '00:00'}:{found['second'] or '00'}{fraction}"
    if not found["utc"] and not found["hours"]:
        raise ValueError(f"{text!r} has no time zone. Write '{local}Z' for UTC, or add an offset such as +01:00.")
    written = f"{local}Z" if found["utc"] else f"{local}{found['hours']}:{found['minutes'] or '00'}"
    try:
        datetime.fromisoformat(written)
    except ValueError as error:
        raise ValueError(f"{text[:60]!r} is not a valid time: {error}.") from None
    return written

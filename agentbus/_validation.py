"""Validates and converts arguments, such as a string for an enum, one name for a list of names, or a numpy number.

A value is accepted if it has only one possible meaning. Otherwise the call raises an error that says what to write
instead.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterable
from decimal import Decimal
from enum import Enum
from operator import index
from typing import Any, TypeVar, cast

from .errors import ConfigurationError, DefinitionError

E = TypeVar("E", bound=Enum)

_TIMES_S = (1.4e9, 2.6e9)
"""Unix times from 2014 to 2052. A duration in this range is most likely a timestamp that was passed by mistake."""
_EXACT = 2**53
"""A float can represent every integer up to this value."""
_LONGEST = 80
"""The maximum number of characters of an invalid argument that an error shows."""


def chosen(kind: type[E], given: object, name: str) -> E:
    """Return the enum member given as itself, its value, or its name in any case. Raises `ConfigurationError`."""
    for member in kind:
        if given is member or (type(given) is type(member.value) and given == member.value):
            return member
        if isinstance(given, str) and given.casefold() == member.name.casefold():
            return member
    choices = ", ".join(f"{kind.__name__}.{member.name}" for member in kind)
    raise ConfigurationError(f"{name}={given!r}: use one of {choices}")


def names(given: Iterable[str]) -> tuple[str, ...]:
    """Return the names as a tuple. A string counts as one name, not as a sequence of letters."""
    return (given,) if isinstance(given, str) else tuple(given)


def is_time(seconds: float) -> bool:
    """Whether a duration looks like a Unix time in seconds or milliseconds."""
    first, last = _TIMES_S
    return first < seconds < last or first < seconds / 1000 < last


class Lifetime(float):
    """A number of seconds that agentbus has checked or computed, and that is therefore never a timestamp."""


def check_duration(name: str, seconds: float) -> None:
    """Raise `ConfigurationError` if a duration looks like a timestamp."""
    if is_time(seconds) and not isinstance(seconds, Lifetime):
        raise ConfigurationError(
            f"{name}={seconds!r} is a timestamp, not a duration. Give the number of seconds from now."
        )


def shown(given: object) -> str:
    """Format an invalid argument for an error message, on one line of limited length."""
    try:
        one_line = " ".join(repr(given).split())
    except Exception:  # for example, Python refuses to format an int of more than 4,300 digits
        return f"(a value of type {type(given).__name__})"
    return one_line if len(one_line) <= _LONGEST else f"{one_line[:_LONGEST]}..."


def plain(given: object) -> object:
    """Convert numpy numbers to Python numbers and arrays to lists. Other values are returned unchanged."""
    if isinstance(given, type | memoryview):
        return cast("object", given)
    tolist = getattr(given, "tolist", None)
    return tolist() if callable(tolist) else given


def listed(given: object) -> list[object] | None:
    """Return the elements of a list, array or other iterable, or None if the value is not iterable."""
    try:
        return list(cast("Iterable[object]", plain(given)))
    except TypeError:
        return None


def whole(given: object) -> int | None:
    """Convert an int, a numpy integer, or a float or `Decimal` without a fraction to an int.

    Returns None for other values. These include booleans, and floats above 2^53, which may have been rounded.
    """
    if type(given) is int:
        return given
    given = plain(given)
    if isinstance(given, bool):
        return None
    if isinstance(given, float):
        return int(given) if given.is_integer() and abs(given) <= _EXACT else None
    if isinstance(given, Decimal):
        fits = given.is_finite() and abs(given) < 10**300  # converting 1e300000 to an int would take seconds
        return int(given) if fits and given == int(given) else None
    try:
        return index(given)  # type: ignore[arg-type]
    except TypeError:
        return None


def real(given: object) -> float | None:
    """Convert an int, a float, a numpy number or a `Decimal` to a Python number.

    NaN and infinity are accepted. Returns None for other values.
    """
    if type(given) is float or type(given) is int:
        return given
    given = plain(given)
    if isinstance(given, Decimal):
        return float(given)
    return given if isinstance(given, int | float) else None


def number(name: str, given: object) -> float:
    """Convert an argument to a number, or raise `ConfigurationError`."""
    found = real(given)
    if found is None:
        raise ConfigurationError(f"{name}={shown(given)}: {_instead(given, 'a number')}")
    return found


def count(name: str, given: object) -> int:
    """Convert an argument to an int, or raise `ConfigurationError`."""
    found = whole(given)
    if found is None:
        raise ConfigurationError(f"{name}={shown(given)}: {_instead(given, 'a whole number')}")
    return found


def text(name: str, given: object) -> str:
    """Return an argument that is a string, or raise `ConfigurationError`."""
    if not isinstance(given, str):
        raise ConfigurationError(f"{name}={shown(given)} is of type {type(given).__name__}. Pass a string.")
    return given


def check_bytes(name: str, given: object) -> None:
    """Raise `DefinitionError`, which is a `ConfigurationError` and a `TypeError`, unless the value is bytes-like."""
    if not isinstance(given, bytes | bytearray | memoryview):
        remedy = (
            "array.tobytes()" if hasattr(given, "tobytes") else "text.encode()" if isinstance(given, str) else "bytes"
        )
        raise DefinitionError(f"{name} is of type {type(given).__name__}: give {remedy}")


def check_key(name: str, given: object) -> None:
    """Raise `ConfigurationError` for unhashable values, such as lists and arrays."""
    if type(given) is not str:
        try:
            hash(given)
        except TypeError:
            raise ConfigurationError(
                f"{name}={shown(given)} is of type {type(given).__name__}. Pass a string."
            ) from None


def settle_whole(values: object, *fields: str) -> None:
    """Convert whole numbers of other types to ints in the given fields of a frozen dataclass.

    Other values are left for later checks to reject.
    """
    for name in fields:
        before = getattr(values, name)
        if type(before) is not int and (after := whole(before)) is not None:
            object.__setattr__(values, name, after)


def settle_numbers(values: object) -> None:
    """Normalize the ``int`` and ``float`` fields of a frozen dataclass. Call this first in ``__post_init__``.

    Numpy numbers become Python numbers, and whole floats in ``int`` fields become ints.

    Raises:
        ConfigurationError: A field does not contain a number. The message names the field.
    """
    fields = cast("dict[str, Any]", type(values).__dataclass_fields__)  # type: ignore[attr-defined]
    for name, field in fields.items():
        if field.type not in ("int", "float", int, float):
            continue
        before = getattr(values, name)
        if isinstance(before, int):  # keep subclasses of int, which mark the defaults of stream limits
            continue
        after = number(f"{type(values).__name__}: {name}", before)
        if field.type in ("int", int) and (exact := whole(after)) is not None:
            after = exact
        if after is not before:
            object.__setattr__(values, name, after)


def _instead(given: object, wanted: str) -> str:
    """Return the remedy for a value that is not a number."""
    if isinstance(plain(given), list | tuple):
        return f"use {wanted}. To get one element of an array, write array[0].item()"
    for method in ("timestamp", "total_seconds"):  # datetime and timedelta
        if hasattr(given, method):
            return f"use {wanted}, such as the result of its .{method}()"
    return f"use {wanted}"


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature of a user's function, whose annotations may use names that are not defined yet.

    Python 3.14 allows such names without quotes, and `inspect.signature` would raise `NameError` for them.
    """
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)

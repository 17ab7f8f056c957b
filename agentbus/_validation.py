"""Converts arguments: a string for an enum, one name for a list of names, numpy's numbers for numbers. Pure.

Values with one possible meaning are accepted. Others raise an error in the call, which says what to write instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from decimal import Decimal
from enum import Enum
from operator import index
from typing import Any, TypeVar, cast

from .errors import ConfigurationError, DefinitionError

E = TypeVar("E", bound=Enum)

_TIMES_S = (1.4e9, 2.6e9)
"""Seconds since 1970, from 2014 to 2052: most likely a time in place of a duration."""
_EXACT = 2**53
"""Up to here each whole number is a float."""
_LONGEST = 80
"""Characters of a wrong argument that an error shows."""


def chosen(kind: type[E], given: object, name: str) -> E:
    """The member that is meant: itself, its value, or its name in any letter case. Raises `ConfigurationError`."""
    for member in kind:
        if given is member or (type(given) is type(member.value) and given == member.value):
            return member
        if isinstance(given, str) and given.casefold() == member.name.casefold():
            return member
    choices = ", ".join(f"{kind.__name__}.{member.name}" for member in kind)
    raise ConfigurationError(f"{name}={given!r}: use one of {choices}")


def names(given: Iterable[str]) -> tuple[str, ...]:
    """The names; a text is one of them, and not its letters."""
    return (given,) if isinstance(given, str) else tuple(given)


def is_time(seconds: float) -> bool:
    """Whether a duration is a time by mistake: seconds or milliseconds since 1970."""
    first, last = _TIMES_S
    return first < seconds < last or first < seconds / 1000 < last


def check_duration(name: str, seconds: float) -> None:
    """Raises `ConfigurationError` for a time in place of a duration."""
    if is_time(seconds):
        raise ConfigurationError(f"{name}={seconds!r} is a time: give the number of seconds from now")


def shown(given: object) -> str:
    """A wrong argument, as an error shows it: in one line, and not too long."""
    try:
        told = " ".join(repr(given).split())
    except Exception:  # Python writes no int of 4,301 digits
        return f"(a value of type {type(given).__name__})"
    return told if len(told) <= _LONGEST else f"{told[:_LONGEST]}..."


def plain(given: object) -> object:
    """numpy's numbers as Python's numbers, and arrays as lists; everything else as it is."""
    if isinstance(given, type | memoryview):
        return cast("object", given)
    tolist = getattr(given, "tolist", None)
    return tolist() if callable(tolist) else given


def listed(given: object) -> list[object] | None:
    """The elements of a list, an array or whatever else has some. None: it has none to give."""
    try:
        return list(cast("Iterable[object]", plain(given)))
    except TypeError:
        return None


def whole(given: object) -> int | None:
    """The whole number that is meant: an int, numpy's too, or a float or `Decimal` without a fraction. None: there is
    none. A truth value is no number, and a float above 2^53 may have been rounded."""
    if type(given) is int:
        return given
    given = plain(given)
    if isinstance(given, bool):
        return None
    if isinstance(given, float):
        return int(given) if given.is_integer() and abs(given) <= _EXACT else None
    if isinstance(given, Decimal):
        fits = given.is_finite() and abs(given) < 10**300  # to write out the digits of 1e300000 would take seconds
        return int(given) if fits and given == int(given) else None
    try:
        return index(given)  # type: ignore[arg-type]
    except TypeError:
        return None


def real(given: object) -> float | None:
    """The number that is meant, NaN and infinity too: an int or a float, numpy's too, or a `Decimal`. None: it is
    none."""
    if type(given) is float or type(given) is int:
        return given
    given = plain(given)
    if isinstance(given, Decimal):
        return float(given)
    return given if isinstance(given, int | float) else None


def number(name: str, given: object) -> float:
    """The number that is meant. Raises `ConfigurationError` for anything else."""
    found = real(given)
    if found is None:
        raise ConfigurationError(f"{name}={shown(given)}: {_instead(given, 'a number')}")
    return found


def count(name: str, given: object) -> int:
    """The whole number that is meant. Raises `ConfigurationError` for anything else."""
    found = whole(given)
    if found is None:
        raise ConfigurationError(f"{name}={shown(given)}: {_instead(given, 'a whole number')}")
    return found


def text(name: str, given: object) -> str:
    """The text. Raises `ConfigurationError` for anything else."""
    if not isinstance(given, str):
        raise ConfigurationError(f"{name}={shown(given)} is of type {type(given).__name__}: give a text")
    return given


def check_bytes(name: str, given: object) -> None:
    """Raises `DefinitionError`, a `ConfigurationError` and a `TypeError`, unless the value has bytes."""
    if not isinstance(given, bytes | bytearray | memoryview):
        remedy = (
            "array.tobytes()" if hasattr(given, "tobytes") else "text.encode()" if isinstance(given, str) else "bytes"
        )
        raise DefinitionError(f"{name} is of type {type(given).__name__}: give {remedy}")


def check_key(name: str, given: object) -> None:
    """Raises `ConfigurationError` for values that can't be keys, such as lists and arrays."""
    if type(given) is not str:
        try:
            hash(given)
        except TypeError:
            raise ConfigurationError(f"{name}={shown(given)} is of type {type(given).__name__}: give a text") from None


def settle_whole(values: object, *fields: str) -> None:
    """Converts whole numbers of other types to ints, in these fields of a frozen dataclass. Other values stay, and are
    refused later."""
    for name in fields:
        before = getattr(values, name)
        if type(before) is not int and (after := whole(before)) is not None:
            object.__setattr__(values, name, after)


def settle_numbers(values: object) -> None:
    """In the fields of a frozen dataclass that are of type ``int`` or ``float``, puts Python's numbers in place of
    numpy's, and ints in place of whole floats where an ``int`` belongs. To be called first in ``__post_init__``.

    Raises:
        ConfigurationError: there is no number in such a field. The text names it.
    """
    fields = cast("dict[str, Any]", type(values).__dataclass_fields__)  # type: ignore[attr-defined]
    for name, field in fields.items():
        if field.type not in ("int", "float", int, float):
            continue
        before = getattr(values, name)
        if isinstance(before, int):  # the default of a limit is an int of a class of its own
            continue
        after = number(f"{type(values).__name__}: {name}", before)
        if field.type in ("int", int) and (exact := whole(after)) is not None:
            after = exact
        if after is not before:
            object.__setattr__(values, name, after)


def _instead(given: object, wanted: str) -> str:
    """The remedy."""
    if isinstance(plain(given), list | tuple):
        return f"use {wanted}; of an array one element: array[0].item()"
    for method in ("timestamp", "total_seconds"):  # of a datetime, and of a timedelta
        if hasattr(given, method):
            return f"use {wanted}, its .{method}()"
    return f"use {wanted}"

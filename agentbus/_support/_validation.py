"""Validates and converts arguments, such as a string for an enum, one name for a list of names, or a numpy number.

A value is accepted if it has only one possible meaning. Otherwise the call raises an error that says what to write
instead.

A settings class declares the limits of each numeric field in its annotation, and calls `check_settings`::

    fanout: Annotated[int, AtLeast(1)] = 2
    period_s: Annotated[float, Above(0), FINITE] = 0.5
"""

from __future__ import annotations

import inspect
import sys
from annotationlib import Format
from collections.abc import Callable, Iterable
from decimal import Decimal
from enum import Enum
from functools import cache
from math import inf, isnan
from numbers import Real
from operator import index
from typing import Annotated, Any, ClassVar, cast, get_args, get_origin

from ..errors import ConfigurationError, DefinitionError

_TIMES_S = (1.4e9, 2.6e9)
"""Unix times from 2014 to 2052. A duration in this range is most likely a timestamp that was passed by mistake."""
_EXACT = 2**53
"""A float can represent every integer up to this value."""
_LONGEST = 80
"""The maximum number of characters of an invalid argument that an error shows."""


def chosen[E: Enum](kind: type[E], given: object, name: str) -> E:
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

    Python allows such names without quotes, and `inspect.signature` would raise `NameError` for them.
    """
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


class _Bound:
    """One end of a setting's range."""

    __slots__ = ("value",)
    words: ClassVar[str]

    def __init__(self, value: float) -> None:
        self.value = value

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.value!r})"

    def __str__(self) -> str:
        return f"{self.words} {self.value:{',' if isinstance(self.value, int) else 'g'}}"

    def allows(self, value: float) -> bool:
        raise NotImplementedError


class AtLeast(_Bound):
    """The smallest value of a setting."""

    words = "at least"

    def allows(self, value: float) -> bool:
        return value >= self.value


class Above(_Bound):
    """A value that a setting must exceed."""

    words = "above"

    def allows(self, value: float) -> bool:
        return value > self.value


class AtMost(_Bound):
    """The largest value of a setting."""

    words = "at most"

    def allows(self, value: float) -> bool:
        return value <= self.value


class Below(_Bound):
    """A value that a setting must stay under."""

    words = "below"

    def allows(self, value: float) -> bool:
        return value < self.value


FINITE = "finite"
"""Marks a setting that may not be infinite."""
DURATION = "duration"
"""Marks a number of seconds that users could confuse with a timestamp. See `check_duration`."""
OR_INFINITY = "or infinity"
"""Marks an ``int`` setting that also accepts infinity, for no limit."""
THRESHOLD = "threshold"
"""Marks an ``int`` setting that is never used as an index or a length, so that fractions and infinity work too."""


class SettingRule:
    """The values that a numeric setting accepts, according to its annotation. No setting accepts NaN."""

    __slots__ = ("_bounds", "_duration", "_finite", "_integer", "_whole", "optional")

    def __init__(self, annotation: object) -> None:
        kind, *markers = get_args(annotation) if get_origin(annotation) is Annotated else (annotation,)
        kinds = get_args(kind) or (kind,)
        self.optional = type(None) in kinds
        self._bounds = tuple(marker for marker in markers if isinstance(marker, _Bound))
        self._integer = int in kinds
        self._whole = self._integer and THRESHOLD not in markers
        self._finite = FINITE in markers or (self._whole and OR_INFINITY not in markers)
        self._duration = DURATION in markers

    def __str__(self) -> str:
        """Describe the accepted values for errors and the reference, for example "a whole number, at least 1"."""
        kind = "a whole number" if self._whole else "a finite number" if self._finite else "a number"
        if self._whole and not self._finite:
            kind += " or infinity"
        return f"{kind}, {' and '.join(map(str, self._bounds))}" if self._bounds else kind

    def convert(self, owner: str, name: str, given: Any) -> float:
        """Return the value as a Python number, or raise an error that names the class `owner` and the field `name`."""
        value = real(given)
        if value is None:
            if not isinstance(given, Real):
                remedy = _instead(given, str(self)).removeprefix("use ")
                raise DefinitionError(f"{owner}: {name}={shown(given)} is not a number. Use {remedy}.")
            value = float(given)
        if self._integer and isinstance(value, float) and value.is_integer():
            value = int(value)
        if problem := self._problem(value):
            raise ConfigurationError(f"{owner}: {name}={shown(value)} {problem}. Use {self}.")
        if self._duration:
            check_duration(name, value)
        return value

    def _problem(self, value: float) -> str:
        if isinstance(value, float) and isnan(value):
            return "is not a number"
        for bound in self._bounds:
            if not bound.allows(value):
                return "is too small" if isinstance(bound, AtLeast | Above) else "is too large"
        if value in (inf, -inf):
            return "is not finite" if self._finite else ""
        return "is not a whole number" if self._whole and not isinstance(value, int) else ""


def check_settings(settings: object, *, may_be_none: tuple[str, ...] = ()) -> None:
    """Check and normalize the numeric fields of a frozen dataclass. Call this first in ``__post_init__``.

    Numpy numbers become Python numbers, and whole floats in ``int`` fields become ints. A field that has its default
    is skipped, so its annotation is not evaluated while agentbus is imported. The tests check the defaults instead.

    Args:
        settings: An instance of a settings class of agentbus, or of a subclass.
        may_be_none: The fields that tolerate None although their annotations do not offer it.

    Raises:
        ConfigurationError: A value is NaN or breaks a limit. If the value is not a number at all, the error is a
            `DefinitionError`, which is also a `TypeError`.
    """
    kind: type = type(settings)
    for name, default in numeric_settings(kind):
        given = getattr(settings, name)
        if given is default:
            continue
        rule = setting_rule(kind, name)
        if given is None and (rule.optional or name in may_be_none):
            continue
        if (value := rule.convert(kind.__name__, name, given)) is not given:
            object.__setattr__(settings, name, value)


@cache
def numeric_settings(kind: type) -> tuple[tuple[str, object], ...]:
    """Return the name and the default of each numeric field of a settings class."""
    return tuple(
        (name, field.default)
        for name, field in _declaring_class(kind).__dataclass_fields__.items()
        if field.type.startswith("Annotated[") or field.type.removesuffix(" | None") in ("int", "float")
    )


@cache
def setting_rule(kind: type, name: str) -> SettingRule:
    """Return the rule for a numeric field of a settings class."""
    declaring = _declaring_class(kind)
    # `get_type_hints` would evaluate the annotations of all fields, and some of those import higher layers.
    return SettingRule(eval(declaring.__dataclass_fields__[name].type, vars(sys.modules[declaring.__module__])))


def _declaring_class(kind: type) -> Any:
    """Return the settings class itself for a user's subclass, whose own fields agentbus does not check."""
    return next(base for base in kind.__mro__ if base.__module__.startswith("agentbus."))

"""Computes the digest of a whole call, as version 0.5.0 has stored it for steps. Does no I/O.

Calls have equal digests only if their functions, their arguments and the values that the functions have captured are
plain data and equal. The context and the agent are left out. New steps are compared by `_call_arguments` instead.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import partial
from hashlib import blake2b
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, cast
from uuid import UUID

from google.protobuf.message import Message

from ..agents._handler_context import Context

MAX_VALUES = 2000
"""A call with more values than this is not compared, because that would take longer than storing its step."""

_VALUE_BYTES = 10
_CODE_BYTES = 6
_SCALARS = frozenset({type(None), bool, int, float, complex, range})
_PRINTABLE = (date, time, timedelta, Decimal, Fraction, PurePath, UUID)


def call_digest(function: Callable[..., Any], args: tuple[Any, ...], agent: object) -> bytes:
    """Return a digest that only equal calls share, or empty bytes if the call is not comparable."""
    describer = _Describer(agent)
    try:
        values = repr(describer.call(function, args))
    except Exception:  # Besides an opaque object, the cause can be a cycle, an unset variable or a user's property.
        return b""
    code = repr(describer.code).encode()
    return _hashed(values.encode("utf-8", "surrogatepass"))[:_VALUE_BYTES] + _hashed(code)[:_CODE_BYTES]


def values_of(digest: bytes) -> bytes:
    """Return the part of a digest that stays the same if a release renames the step's function or edits its lambda."""
    return digest[:_VALUE_BYTES]


class _Describer:
    """Converts the values of one call to built-in values whose `repr` is the same in every process.

    Attributes:
        code: Identifies the step's own function, which the description leaves out.
    """

    def __init__(self, agent: object) -> None:
        self._agent = agent
        self._values_left = MAX_VALUES
        self.code: object = None

    def call(self, function: Any, args: tuple[Any, ...]) -> object:
        """Describe the arguments and the captured values of a call, and set `code`."""
        kind = cast("type[object]", type(function))
        if kind is partial:
            return self.call(function.func, (*function.args, *args)), self._value(function.keywords)
        if kind is FunctionType:
            self.code, captured = self._function(function)
        elif kind is MethodType:
            self.code, captured = self._method(function)
        else:
            captured = self._value(function)
        return captured, self.each(args)

    def each(self, values: Iterable[Any]) -> list[object]:
        """Describe several values. Raises `TypeError` if they are not comparable."""
        return [self._value(value) for value in values]

    def _value(self, value: Any) -> object:
        self._values_left -= 1
        if self._values_left < 0:
            raise TypeError("the call has too many values")
        kind = cast("type[object]", type(value))
        if kind is str or kind in _SCALARS:
            return value
        if value is self._agent or Context in kind.__mro__:  # `isinstance` is slow for an abstract class.
            return ()
        if kind is FunctionType:
            return "function", self._function(value)
        if kind is MethodType or kind is BuiltinFunctionType:
            return "method", self._method(value)
        if kind is partial:
            return "partial", self.each((value.func, value.args, value.keywords))
        if kind is ModuleType:
            return "module", value.__name__
        if isinstance(value, type):
            return "class", value.__module__, value.__qualname__
        return kind.__qualname__, self._data(value, kind)

    def _data(self, value: Any, kind: type[object]) -> object:
        if issubclass(kind, Message):
            return value.DESCRIPTOR.full_name, _hashed(value.SerializePartialToString(deterministic=True))
        if issubclass(kind, Enum):
            return value.name or self._value(value.value)
        if issubclass(kind, bytes | bytearray):
            return _hashed(value)
        if issubclass(kind, _PRINTABLE):
            return str(value)
        if is_dataclass(kind):
            declared = {field.name: getattr(value, field.name) for field in fields(kind)}
            return self._value(declared | getattr(value, "__dict__", {}))
        if hasattr(kind, "__pydantic_fields_set__"):
            return self.each((value.__dict__, value.__pydantic_extra__, value.__pydantic_private__))
        if not getattr(value, "__dict__", None):  # A subclass of a collection may have further state.
            is_field = kind.__module__.startswith(("google._upb.", "google.protobuf."))  # a repeated field or a map
            if issubclass(kind, dict) or (is_field and hasattr(kind, "items")):
                return sorted(repr(self.each(item)) for item in value.items())
            if issubclass(kind, list | tuple) or (is_field and hasattr(kind, "extend")):
                return self.each(value)
            if issubclass(kind, set | frozenset):
                return sorted(map(repr, self.each(value)))
        raise TypeError("the value is not plain data")

    def _function(self, function: FunctionType) -> tuple[object, object]:
        """Return the name of a function, and its captured values."""
        name = function.__module__, function.__qualname__
        if getattr(sys.modules.get(function.__module__), function.__qualname__, None) is function:
            return name, None
        captured = [cell.cell_contents for cell in function.__closure__ or ()]
        return (name, None), self.each((function.__defaults__, function.__kwdefaults__, *captured))

    def _method(self, method: Any) -> tuple[object, object]:
        """``self.bank.pay`` and a global ``bank.pay`` are described by these names, as they would be in a lambda."""
        owner = method.__self__
        name = method.__name__
        if isinstance(method, MethodType) and getattr(owner, name, None) != method:  # A decorator has hidden its name.
            name = self._value(method.__func__)
        if owner is not self._agent and not isinstance(owner, Context | ModuleType | None):
            for place, holder in enumerate((self._agent, sys.modules.get(type(self._agent).__module__))):
                for variable, value in getattr(holder, "__dict__", {}).items():
                    if value is owner:
                        return name, (place, variable)
        return name, self._value(owner)


def _hashed(data: bytes) -> bytes:
    return blake2b(data, digest_size=16).digest()

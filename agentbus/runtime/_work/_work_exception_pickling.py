"""Sends exceptions and logged values from a process of `Context.work` to its node.

`pickle` rebuilds an exception by calling its class with `args`. That fails, or changes the message, for every class
whose constructor takes other arguments. So such exceptions are rebuilt here without their constructor. An attribute
that cannot be pickled is replaced by its `repr`.
"""

from __future__ import annotations

import pickle
import traceback
from contextlib import suppress
from types import MemberDescriptorType
from typing import Any, cast

from ..._support._error_attributes import define_notes

MAX_DEPTH = 20
"""The number of causes and nested groups that are sent with an exception."""


def portable(value: object, depth: int = 0) -> object:
    """Returns an object that can be pickled, and that unpickles as `value` or else as its `repr`."""
    if value is None or type(value) in (str, int, float, bool, bytes):
        return value
    if isinstance(value, BaseException) and depth < MAX_DEPTH:
        return _Portable(value, depth)
    if _survives(value):
        return value
    try:
        return repr(value)
    except Exception:
        return f"<{type(value).__name__}>"


def dumps(value: object) -> bytes:
    """Pickles a value with the highest protocol."""
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _survives(value: object) -> bool:
    try:
        pickle.loads(dumps(value))
    except Exception:
        return False
    return True


class _Portable:
    """Unpickles as a copy of an exception, with its cause, and with its traceback as a note."""

    def __init__(self, error: BaseException, depth: int) -> None:
        self._error = error
        self._depth = depth

    def __reduce__(self) -> tuple[Any, ...]:
        error, depth = self._error, self._depth + 1
        define_notes(error)
        notes = [str(note) for note in getattr(error, "__notes__", ())]
        if not self._depth and error.__traceback__ is not None:
            notes.append(f"In the process of ctx.work:\n{''.join(traceback.format_exception(error)).rstrip()}")
        cause = portable(error.__cause__, depth) if depth < MAX_DEPTH else None
        return _completed, (error if _pickles_itself(error) else _Rebuilt(error, depth), cause, notes)


def _pickles_itself(error: BaseException) -> bool:
    """Whether the class has a `__reduce__` of its own that works."""
    owner = next(base for base in type(error).__mro__ if "__reduce__" in vars(base))
    with suppress(Exception):  # pickling runs the class's own code, which may raise anything
        return owner.__module__ != "builtins" and type(pickle.loads(dumps(error))) is type(error)
    return False


class _Rebuilt:
    """Unpickles as a copy of an exception whose constructor is not called."""

    def __init__(self, error: BaseException, depth: int) -> None:
        self._error = error
        self._depth = depth

    def __reduce__(self) -> tuple[Any, ...]:
        error, depth = self._error, self._depth
        # A class that is defined in a function cannot be imported, so its nearest base takes its place.
        bases = [base for base in type(error).__mro__ if issubclass(base, BaseException)]
        kind = next(base for base in bases if _survives(base))
        builtin = next(base for base in kind.__mro__ if base.__module__ == "builtins" and base in bases)
        _, given, *rest = cast("Any", builtin).__reduce__(error)
        state: dict[str, object] = {**(cast("dict[str, object]", rest[0]) if rest else {}), **_slots(error)}
        state.pop("__notes__", None)
        state = {name: portable(value, depth) for name, value in state.items()}
        if isinstance(error, BaseExceptionGroup):
            group = cast("BaseExceptionGroup[BaseException]", error)
            arguments = [group.message, [_Portable(each, depth) for each in group.exceptions]]
        else:
            arguments = [portable(value, depth) for value in given]
        return _rebuilt, (kind, builtin, arguments, state)


def _slots(error: BaseException) -> dict[str, object]:
    members = (item for base in type(error).__mro__ if "__slots__" in vars(base) for item in vars(base).items())
    names = (name for name, member in members if isinstance(member, MemberDescriptorType))
    return {name: getattr(error, name) for name in names if hasattr(error, name)}


def _rebuilt(kind: Any, builtin: Any, arguments: list[object], state: dict[str, object]) -> BaseException:
    try:
        error = builtin.__new__(kind, *arguments)
    except TypeError:  # a class of an extension module has its own memory layout
        error = kind.__new__(kind, *arguments)
    builtin.__init__(error, *arguments)
    for name, value in state.items():
        object.__setattr__(error, name, value)  # also for frozen dataclasses
    return error


def _completed(error: BaseException, cause: BaseException | None, notes: list[str]) -> BaseException:
    if cause is not None:
        object.__setattr__(error, "__cause__", cause)
    if notes:
        object.__setattr__(error, "__notes__", notes)
    return error

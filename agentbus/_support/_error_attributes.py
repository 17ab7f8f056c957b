"""Reads the optional attributes of an application's exceptions without calling their ``__getattr__``.

An error that wraps a JSON body often looks up unknown names in that body. `getattr` and `hasattr` then raise
`KeyError`, or find a value for every name, including the names with which agentbus marks errors.
"""

from __future__ import annotations

from typing import Any, cast


def error_attribute(error: BaseException, name: str, default: object = None) -> Any:
    """Return an attribute of an error or of its class, or `default` if the attribute cannot be read."""
    try:
        return object.__getattribute__(error, name)
    except Exception:  # A property can raise anything.
        return default


def is_marked(error: BaseException, mark: str) -> bool:
    """Return whether the attribute `mark` of an error is true."""
    return bool(error_attribute(error, mark))


def define_notes(error: BaseException) -> None:
    """Define ``__notes__`` on an error and its nested errors, so that `traceback` does not call ``__getattr__``."""
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        each = pending.pop()
        if each is None or id(each) in seen:
            continue
        seen.add(id(each))
        if hasattr(type(each), "__getattr__"):
            vars(each).setdefault("__notes__", [])
        pending += (each.__cause__, each.__context__)
        if isinstance(each, BaseExceptionGroup):
            pending += cast("BaseExceptionGroup[BaseException]", each).exceptions

"""Reads the aliases that a program defines with ``type`` statements.

Such an alias is an object of its own, which `typing.get_type_hints` leaves in place. Python evaluates its value on
first use, so the value can name something that is not defined yet, or that only type checkers import.
"""

from __future__ import annotations

import sys
from annotationlib import Format, call_evaluate_function
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, TypeAliasType, TypeVar, get_args, get_origin, get_type_hints


def unalias(annotation: Any, stand_in: Callable[[str], object] | None = None) -> Any:
    """Return the type behind an alias, or the annotation itself if it is no alias. Nested aliases stay in place.

    Args:
        annotation: Any annotation. The arguments of a generic alias replace its type parameters.
        stand_in: Returns the value for an undefined name. Without it, such a name raises `NameError`.
    """
    seen: list[object] = []
    while isinstance(alias := get_origin(annotation) or annotation, TypeAliasType) and annotation not in seen:
        seen.append(annotation)
        arguments = dict(zip(alias.__type_params__, get_args(annotation), strict=False))
        annotation = _substitute(_value(alias, stand_in), arguments)
    return annotation


def _value(alias: TypeAliasType, stand_in: Callable[[str], object] | None) -> Any:
    value = call_evaluate_function(alias.evaluate_value, Format.FORWARDREF, owner=alias)
    holder = SimpleNamespace(__annotations__={"value": value})
    scope: dict[str, Any] = getattr(sys.modules.get(alias.__module__ or ""), "__dict__", {})
    names: dict[str, object] = {each.__name__: each for each in alias.__type_params__}
    while True:
        try:
            return get_type_hints(holder, scope, names, include_extras=True)["value"]
        except NameError as error:
            if stand_in is None or not error.name or error.name in names:
                raise
            names[error.name] = stand_in(error.name)


def _substitute(value: Any, arguments: dict[Any, Any]) -> Any:
    if isinstance(value, TypeVar):
        return arguments.get(value, value)
    if arguments and get_origin(value) and value.__parameters__:
        return value[tuple(arguments.get(each, each) for each in value.__parameters__)]
    return value

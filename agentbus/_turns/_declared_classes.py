"""Finds the classes that a program has declared for a stored value. Does no I/O.

Stored data must not decide which code runs. It can therefore only select one of the classes that an annotation
mentions, or a subclass of such a class. The shape of the annotation is ignored, because the data has its own shape.
"""

from __future__ import annotations

import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import is_dataclass
from enum import Enum
from functools import cached_property, partial
from types import SimpleNamespace
from typing import Any, Self, TypeVar, get_args, get_origin, get_type_hints, is_typeddict

from .._support._type_aliases import unalias

_ATTRIBUTE_DEPTH = 3
"""A lambda's function is found behind this many attributes, as in ``self.client.orders.create``."""


def is_model(kind: type[Any]) -> bool:
    """Return whether a class is a Pydantic model, without importing Pydantic."""
    return hasattr(kind, "__pydantic_fields_set__")


def needs_declaration(kind: type[Any]) -> bool:
    """Return whether a class is a dataclass, a Pydantic model, an enum or a named tuple."""
    is_named_tuple = tuple in kind.__mro__ and hasattr(kind, "_fields")
    return is_named_tuple or is_dataclass(kind) or is_model(kind) or issubclass(kind, Enum)


def with_subclasses(classes: Iterable[type[Any]]) -> list[type[Any]]:
    """Return these classes and all their subclasses that this process has defined."""
    found = list(dict.fromkeys(classes))
    seen = set(found)
    for kind in found:
        new = [each for each in type.__subclasses__(kind) if each not in seen]
        seen.update(new)
        found += new
    return found


class DeclaredClasses:
    """The classes that may appear at one place of a value.

    Args:
        hints: The evaluated annotations of that place.
        names: The local variables that annotations in strings may refer to.
        outer: The classes of the enclosing place, which replace a type variable.
    """

    def __init__(self, hints: Iterable[Any], names: Mapping[str, Any], outer: Iterable[type[Any]] = ()) -> None:
        self._hints = hints
        self._names = names
        self._outer = outer
        self._fields: dict[tuple[type[Any], str], DeclaredClasses] = {}

    @classmethod
    def of_call(cls, function: Any, args: tuple[Any, ...]) -> DeclaredClasses:
        """Return the classes of a call's result.

        Without any, the arguments count, as in ``to_thread(function)``, and so do the functions that a lambda mentions.
        """
        while isinstance(function, partial):
            args = (*function.args, *args, *function.keywords.values())
            function = function.func
        declared = cls._of_function(function)
        if declared.classes:
            return declared
        others = [cls.of_call(each, ()) for each in args if callable(each)]
        if inspect.isfunction(function) and function.__name__ == "<lambda>":
            others += map(cls._of_function, _mentioned_callables(function))
        names = {name: value for other in others for name, value in other._names.items()}
        return cls([kind for other in others for kind in other.classes], names)

    @classmethod
    def _of_function(cls, function: Any) -> DeclaredClasses:
        if isinstance(function, type) or get_origin(function):
            return cls([function], {})
        owner: Any = getattr(function, "__self__", function)
        owner_class: Any = owner if isinstance(owner, type) else owner.__class__
        function = inspect.unwrap(function)
        if not inspect.isroutine(function):
            function = function.__call__
        names: dict[str, Any] = {**_nested_classes(owner_class), **_captured_variables(function)}
        return cls([_annotation(function, "return", names)], names, [owner_class])

    @cached_property
    def classes(self) -> list[type[Any]]:
        """The mentioned classes that need a declaration, followed by their subclasses."""
        found = list(self._hints)
        for hint in found:
            found += [part for part in self._parts(hint) if part not in found]
        return with_subclasses(each for each in found if isinstance(each, type) and needs_declaration(each))

    def of_field(self, kind: type[Any], name: str) -> DeclaredClasses:
        """Return the classes of an attribute, which its class or else the class's ``__init__`` may have annotated."""
        if (kind, name) not in self._fields:
            self._fields[kind, name] = DeclaredClasses(_field_hints(kind, name, self._names), self._names, self.classes)
        return self._fields[kind, name]

    def _parts(self, hint: Any) -> Iterable[Any]:
        if hint is Self or isinstance(hint, TypeVar):
            return self._outer
        if isinstance(hint, Enum):  # an argument of `Literal`
            return [type(hint)]
        if is_typeddict(hint):
            return [_annotation(hint, name, self._names) for name in get_annotations(hint, format=Format.FORWARDREF)]
        if generic := getattr(hint, "__pydantic_generic_metadata__", None):
            return [generic["origin"], *generic["args"]]
        parts = [get_origin(hint), *get_args(hint), getattr(hint, "__supertype__", None)]  # The last is for `NewType`.
        with suppress(AttributeError, TypeError):
            parts.append(unalias(hint, lambda _: tuple))  # `_annotation` explains the tuple.
        return parts


def _field_hints(kind: type[Any], name: str, names: Mapping[str, Any]) -> Iterator[Any]:
    """This is a generator, so that the annotations of fields with plain values are never evaluated."""
    if is_model(kind) and name in kind.model_fields:
        yield kind.model_fields[name].annotation
    for base in kind.__mro__:
        if name in get_annotations(base, format=Format.FORWARDREF):
            parameters = {each.__name__: each for each in getattr(base, "__parameters__", ())}
            yield _annotation(base, name, {**names, **_nested_classes(base), **parameters, base.__name__: base})
            return
    yield _annotation(kind.__init__, name, names)


def _nested_classes(kind: Any) -> dict[str, Any]:
    return {name: each for name, each in kind.__dict__.items() if isinstance(each, type)}


def _annotation(owner: Any, name: str, names: Mapping[str, Any]) -> Any:
    """Evaluate one annotation of a function or a class. Return None if that is impossible."""
    module = sys.modules.get(getattr(owner, "__module__", ""))
    scope: dict[str, Any] = getattr(owner, "__globals__", None) or getattr(module, "__dict__", {})
    hint = get_annotations(owner, format=Format.FORWARDREF).get(name)
    holder = SimpleNamespace(__annotations__={name: hint})
    known = dict(names)
    while True:
        try:
            return get_type_hints(holder, scope, known)[name]
        except NameError as error:
            if not error.name or error.name in known:
                return None
            known[error.name] = tuple  # It replaces a name such as `Sequence` that only type checkers import.
        except AttributeError, SyntaxError, TypeError:
            return None


def _captured_variables(function: Callable[..., Any]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    if cells := getattr(function, "__closure__", None):
        for name, cell in zip(function.__code__.co_freevars, cells, strict=True):
            with suppress(ValueError):  # The variable is not set yet.
                found[name] = cell.cell_contents
    return found


def _mentioned_callables(function: Callable[..., Any]) -> list[Any]:
    """Find the functions, methods and classes that a function's code names, without evaluating any property."""
    names = function.__code__.co_names
    level = [*_captured_variables(function).values(), *map(function.__globals__.get, names)]
    found = list(level)
    for _ in range(_ATTRIBUTE_DEPTH):
        level = [_stable_attribute(owner, name) for owner in level if owner is not None for name in names]
        found += level
    return [each for each in found if callable(each)]


def _stable_attribute(owner: object, name: str) -> Any:
    """A cached property does not count, because its value may be missing in a replay, which skips the function."""
    if isinstance(inspect.getattr_static(type(owner), name, None), cached_property):
        return None
    return inspect.getattr_static(owner, name, None)

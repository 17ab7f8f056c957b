"""Convert the text of a ``--set`` argument to the type that the agent's constructor declares.

JSON alone gives wrong values: ``False`` is not JSON and would be a true string, and the version ``1.10`` would be the
number 1.1. The annotation therefore decides. JSON is the fallback for types that this module does not know.
"""

from __future__ import annotations

import inspect
import json
from collections import abc
from contextlib import suppress
from dataclasses import InitVar
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import NoneType
from typing import Annotated, Any, Final, Literal, NewType, Union, cast, get_args, get_origin, get_type_hints

from agentbus._support._type_aliases import unalias
from agentbus._support._validation import signature_of

_TRUE = ("true", "yes", "on", "1")
_FALSE = ("false", "no", "off", "0")
_NUMBERS: tuple[Any, ...] = (int, float, Decimal)
_ARRAYS: tuple[Any, ...] = (
    list,
    tuple,
    set,
    frozenset,
    abc.Sequence,
    abc.MutableSequence,
    abc.Set,
    abc.Collection,
    abc.Iterable,
)
_OBJECTS: tuple[Any, ...] = (dict, abc.Mapping, abc.MutableMapping)
_FORMS: dict[object, str] = {
    NoneType: "null",
    bool: "true or false",
    str: "a string",
    **dict.fromkeys(_NUMBERS, "a number"),
    **dict.fromkeys(_ARRAYS, 'a JSON array such as ["a", "b"]'),
    **dict.fromkeys(_OBJECTS, 'a JSON object such as {"a": 1}'),
}


def setting_value(agent: type, key: str, text: str) -> object:
    """Return the value for the constructor argument `key`. Raises a `ValueError` that lists the valid forms."""
    parsed: Any = text
    with suppress(ValueError, RecursionError):
        parsed = json.loads(text)
        if parsed is None or isinstance(parsed, str):
            return parsed
    kinds = _alternatives(_annotation(agent, key))
    if str in kinds and parsed is text and text.lower() not in ("true", "false"):
        return text  # Words such as "no", "None" and "007" are valid strings.
    if type(parsed) in kinds and parsed is not text:
        return parsed
    forms = [_form(kind) for kind in kinds]
    for kind in sorted(filter(_form, kinds), key=lambda each: (_takes_any_text(each), each is not str)):
        if _takes_any_text(kind) and not all(forms):
            break  # The JSON value may be meant for the unknown type.
        with suppress(ValueError, TypeError, ArithmeticError):
            return _convert(kind, text, parsed)
    if not all(forms):
        return parsed
    raise ValueError(f"{agent.__name__} cannot use this value for {key}. Write {', or '.join(dict.fromkeys(forms))}")


def _annotation(agent: type, key: str) -> object:
    """Find the annotation of an argument, also in a base class to which ``**kwargs`` may pass it."""
    for constructor in (vars(base)["__init__"] for base in agent.__mro__[:-1] if "__init__" in vars(base)):
        parameters = signature_of(constructor).parameters
        if key in parameters:
            return _resolve(parameters[key].annotation, constructor)
        for each in parameters.values():
            if each.kind is each.VAR_KEYWORD:
                annotation = _resolve(each.annotation, constructor)
                if any(map(_form, _alternatives(annotation))):
                    return annotation
    return object


def _resolve(annotation: object, constructor: Any) -> object:
    """Evaluate one annotation. A name that is imported only for type checkers stands for an unknown type."""
    holder = type("Holder", (), {"__annotations__": {"value": annotation}})  # `Final` is valid only in a class.
    names = {**vars(abc), **getattr(inspect.unwrap(constructor), "__globals__", {})}
    while True:
        try:
            return get_type_hints(holder, names, {})["value"]
        except NameError as error:
            if not error.name or error.name in names:
                return object
            names[error.name] = object
        except TypeError, AttributeError, SyntaxError:
            return object


def _alternatives(annotation: Any) -> list[Any]:
    """Return the members of a union, without aliases and without the element types of collections."""
    try:
        annotation = unalias(annotation, lambda name: getattr(abc, name, object))
    except TypeError, AttributeError:  # The alias subscripts an unknown type, or reads its attribute.
        return [object]
    origin = get_origin(annotation)
    if origin is Union:
        return [kind for member in get_args(annotation) for kind in _alternatives(member)]
    if type(annotation) is InitVar:
        return _alternatives(cast("Any", annotation).type)
    if origin in (Annotated, Final):
        return _alternatives(get_args(annotation)[0])
    if isinstance(annotation, NewType):
        return _alternatives(annotation.__supertype__)
    return [annotation if origin in (None, Literal) else origin]


def _takes_any_text(kind: object) -> bool:
    return kind is str or (isinstance(kind, type) and issubclass(kind, PurePath))


def _choices(kind: Any) -> dict[str, object]:
    """Return the values of an enum or a `Literal` by their spellings, or nothing for another type."""
    if get_origin(kind) is Literal:
        choices: dict[str, object] = {}
        for each in get_args(kind):  # A `Literal` can include the alias of another one.
            choices |= _choices(unalias(each)) or {str(each.value if isinstance(each, Enum) else each): each}
        return choices
    if isinstance(kind, type) and issubclass(kind, Enum):
        return {**kind.__members__, **{str(each.value): each for each in kind}}
    return {}


def _form(kind: Any) -> str:
    """Describe how a value of this type is written. The result is empty for an unknown type."""
    if choices := _choices(kind):
        return f"one of {', '.join(choices)}"
    if _takes_any_text(kind):
        return _FORMS[str]
    return _FORMS.get(kind, "") if isinstance(kind, type) else ""


def _convert(kind: Any, text: str, parsed: Any) -> object:
    """Convert a value to one known type, or raise the error of that type's constructor or `ValueError`."""
    if choices := _choices(kind):
        spelling = text if text in choices else str(parsed)
        return choices[spelling] if spelling in choices else kind(parsed)  # Flags can be combined.
    if (kind, text) == (NoneType, "None"):
        return None
    if kind is bool and text.lower() in (*_TRUE, *_FALSE):
        return text.lower() in _TRUE
    if kind is int and isinstance(parsed, float):  # Programs often declare `int` for seconds, and work with 0.5.
        return int(parsed) if parsed.is_integer() else parsed
    if kind in _NUMBERS or _takes_any_text(kind):
        return kind(text)
    if (kind in _ARRAYS and parsed.__class__ is list) or (kind in _OBJECTS and parsed.__class__ is dict):
        return parsed if inspect.isabstract(kind) else kind(parsed)
    raise ValueError(text)

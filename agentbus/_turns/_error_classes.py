"""Lets ``except SoldOut`` match a step's error, equally in the first run and in a replay. Does no I/O.

The journal stores an error as a caller would receive it, which is usually a `HandlerFailed`. Programs catch that class,
and agentbus classifies the error by it. A step therefore raises an instance of a generated class, which inherits from
both that *plain* class and the original class.

The journal also stores the names of the original class and its bases, and the attributes that are plain data. A replay
searches only the exception classes that are already defined, which include every class that an ``except`` clause can
name. It imports nothing, and calls no ``__init__`` of the application.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from inspect import getattr_static
from types import BuiltinFunctionType, MemberDescriptorType
from typing import Any, NoReturn, cast
from weakref import WeakValueDictionary

from .._support._failure_classification import PLAIN_ERROR, plain_error
from ..errors import AgentBusError, AllFailed, TooFewReplies
from ._declared_classes import DeclaredClasses, with_subclasses
from ._tagged_values import from_tagged, to_tagged

MAX_ATTRIBUTE_BYTES = 8192
"""The space for all attributes of one error."""

_PLAIN_ATTRIBUTES = ("error_type", "text", "retryable")
"""These attributes keep the meaning that they have in the plain error."""
_SPECIAL = (StopIteration, StopAsyncIteration, BaseExceptionGroup)
"""Python itself would react to these classes."""
_SCRIPTS = ("__main__", "__mp_main__")

_generated: WeakValueDictionary[tuple[int, ...], type[Any]] = WeakValueDictionary()  # by the ids of their bases


def describe_error(error: BaseException, plain: AgentBusError) -> str:
    """Return what the plain form of an error lacks as JSON, or an empty string if the error keeps its class anyway."""
    classes = _lost_classes(error, plain)
    if not classes:
        return ""
    names = [(each.__module__, each.__qualname__) for each in classes]
    return json.dumps({"classes": names, "attributes": _encode_attributes(error, classes[0])})


def restore_error(
    plain: AgentBusError, description: str, original: BaseException | None, on_lost: Callable[[str], None]
) -> AgentBusError:
    """Return the error that a step raises.

    Args:
        description: The result of `describe_error`.
        original: The function's exception, which only the first run has.
        on_lost: Receives the name of the original class if only its bases can match.
    """
    stored = json.loads(description)
    if original is None:
        levels = [_defined_classes(module, name) for module, name in stored["classes"]]
    else:
        levels = [[each] for each in _lost_classes(original, plain)]
    classes = [each for level in levels for each in level]
    error = plain
    for start, kind in enumerate(classes):
        with suppress(Exception):  # A class may forbid subclasses in any way.
            error = _instantiate(classes[start:], plain)
            _set_attributes(error, kind, stored["attributes"])
            break
    if not isinstance(error, tuple(levels[0])):
        on_lost(".".join(stored["classes"][0]))
    return error


# -- classes -----------------------------------------------------------------------------------------------------------


def _is_restorable(kind: Any) -> bool:
    if not (isinstance(kind, type) and issubclass(kind, Exception)) or PLAIN_ERROR in kind.__dict__:
        return False
    return not _is_internal(kind) and not issubclass(kind, _SPECIAL)


def _is_internal(kind: type[Any]) -> bool:
    """agentbus uses its private exceptions for control flow, which a stored error must not trigger."""
    public_module = sys.modules.get(kind.__module__.partition("._")[0])
    return kind.__module__.startswith("agentbus.") and kind.__name__ not in getattr(public_module, "__all__", ())


def _lost_classes(error: BaseException, plain: AgentBusError) -> list[type[Any]]:
    return [each for each in type(error).__mro__ if _is_restorable(each) and not isinstance(plain, each)]


def _defined_classes(module: str, name: str) -> list[type[Any]]:
    """Find a class without running code. A function defines its local class again in each call, so all copies count."""
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr_static(found, part, None)
    if _is_restorable(found):
        return [found]
    named = [each for each in with_subclasses([Exception]) if each.__qualname__ == name and _is_restorable(each)]
    # One process may run a file as a script, while another process imports it.
    in_scripts = [each for each in named if module in _SCRIPTS or each.__module__ in _SCRIPTS]
    return [each for each in named if each.__module__ == module] or in_scripts


def _instantiate(classes: Sequence[type[Any]], plain: AgentBusError) -> AgentBusError:
    bases = _most_derived([*classes, type(plain)])
    key = tuple(map(id, bases))
    kind = _generated.get(key)
    if kind is None:
        kind = _generated[key] = type(type(plain).__name__, bases, _namespace(plain))
    native = cast("Any", kind)
    while not isinstance(native.__dict__.get("__new__"), BuiltinFunctionType):
        native = native.__base__
    error = native.__new__(kind)
    BaseException.__setattr__(error, "args", plain.args)
    if isinstance(error, TooFewReplies | AllFailed):  # agentbus itself reads this attribute.
        vars(error)["failures"] = {}
    vars(error).update({**vars(plain), "retryable": plain.retryable, PLAIN_ERROR: plain})
    return error


def _most_derived(classes: Iterable[type[Any]]) -> tuple[type[Any], ...]:
    unique = dict.fromkeys(classes)
    inherited = {base for each in unique for base in each.__mro__[1:]}
    return tuple(each for each in unique if each not in inherited)


def _namespace(plain: AgentBusError) -> dict[str, Any]:
    """Replace the methods that could need attributes which are not stored, and the properties that would interfere."""
    return {
        **dict.fromkeys(name for name in _PLAIN_ATTRIBUTES if hasattr(plain, name)),
        PLAIN_ERROR: None,
        "__module__": type(plain).__module__,
        "__new__": _constructor(type(plain)),
        "__getattr__": _missing_attribute,
        "__setattr__": BaseException.__setattr__,
        "__eq__": object.__eq__,
        "__hash__": object.__hash__,
        **{name: _delegated(name) for name in ("__str__", "__repr__", "__reduce__")},
    }


def _constructor(plain_class: type[AgentBusError]) -> Callable[..., AgentBusError]:
    """A program that writes ``type(error)(text)`` gets a plain error."""

    def construct(_generated_class: type[Any], *args: Any, **options: Any) -> AgentBusError:
        return plain_class(*args, **options)

    return construct


def _delegated(name: str) -> Callable[[BaseException], Any]:
    return lambda error: getattr(plain_error(error), name)()


def _missing_attribute(error: BaseException, name: str) -> NoReturn:
    raise AttributeError(
        f"the error of a step ({error}) has no attribute {name!r}. Only small attributes with plain data are stored. "
        "Catch the error inside the step to read any other attribute"
    )


# -- attributes --------------------------------------------------------------------------------------------------------


def _encode_attributes(error: BaseException, kind: type[Any]) -> dict[str, Any]:
    members: dict[str, Any] = {name: each for base in type(error).__mro__ for name, each in base.__dict__.items()}
    slots = [name for name, member in members.items() if isinstance(member, MemberDescriptorType)]  # such as `errno`
    declared = DeclaredClasses((), {})
    found: dict[str, Any] = {}
    room = MAX_ATTRIBUTE_BYTES
    names: list[str] = [*error.__dict__, *slots]
    if error.args:
        names.append("args")
    for name in names:
        if name.startswith("__") or (name == "obj" and isinstance(error, AttributeError)):
            continue  # `obj` is arbitrary data of the program, which it has not put into the error.
        with suppress(Exception):  # `_missing_attribute` explains the omission.
            data = to_tagged(getattr(error, name), declared.of_field(kind, name))
            size = len(name) + len(json.dumps(data))
            if size <= room:
                found[name] = data
                room -= size
    return found


def _set_attributes(error: AgentBusError, kind: type[Any], stored: dict[str, Any]) -> None:
    declared = DeclaredClasses((), {})
    for name, data in stored.items():
        if not (name in _PLAIN_ATTRIBUTES and hasattr(plain_error(error), name)):
            with suppress(Exception):  # A release may have changed the attribute's class.
                setattr(error, name, from_tagged(data, declared.of_field(kind, name)))

"""Validates the arguments of the behavior decorators. Each error shows the correct usage."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from operator import attrgetter
from typing import Any, cast

from google.protobuf.message import Message

from .._support._subjects import check_name
from .._support._validation import is_time, signature_of
from ..approvals import TWO_OF, names_of, two_of
from ..errors import DefinitionError, SubjectError
from ..messaging._encoding._serialization import instead, is_message_type
from ._behavior_collection import Rpc
from ._behavior_specs import UNREAD_S


def usage_example[F: Callable[..., Any]](example: str) -> Callable[[F], F]:
    """Makes a decorator show `example` in its error when it is called with the wrong arguments."""

    def explain(decorator: F) -> F:
        @wraps(decorator)
        def checked(*arguments: Any, **named: Any) -> Any:
            try:
                signature_of(decorator).bind(*arguments, **named)
            except TypeError as error:
                for option in sorted({"priority", "tenant"} & named.keys() - signature_of(decorator).parameters.keys()):
                    raise DefinitionError(
                        f"@{decorator.__name__} has no {option}=, because only a durable method computes it. Pass "
                        f"{option}= to @rpc(..., durable=True). The work that such a turn causes inherits the value."
                    ) from None
                raise DefinitionError(f"@{decorator.__name__}: {error}: write {example}") from None
            return decorator(*arguments, **named)

        return cast("F", checked)

    return explain


def check_brackets(first: object, decorator: str, example: str) -> None:
    """Raises `DefinitionError` if a decorator was used without parentheses, which would silently replace the method."""
    if inspect.isfunction(first):
        raise DefinitionError(f"@{decorator} at {first.__qualname__} needs brackets: write {example}")


def check_method(function: Any, decorator: str, arguments: int, write: str) -> str:
    """Returns the method's name. Raises `DefinitionError` unless the method is async and takes `arguments`
    arguments.
    """
    name = getattr(function, "__qualname__", repr(function))
    if isinstance(function, Rpc):
        raise DefinitionError(f"@{decorator} at {function.__name__}: the method is already an @rpc. Write two methods.")
    generates = inspect.isasyncgenfunction(function)
    if not inspect.iscoroutinefunction(function) and not (generates and decorator in ("rpc", "lifespan")):
        if decorator == "lifespan" and inspect.isasyncgenfunction(getattr(function, "__wrapped__", None)):
            raise DefinitionError(f"@lifespan at {name}: @asynccontextmanager is not needed. Remove it.")
        if decorator in ("on_start", "on_stop") and generates:
            raise DefinitionError(f"@{decorator} at {name}: it has a `yield`: write @lifespan in place of @{decorator}")
        raise DefinitionError(f"@{decorator} at {name}: not a coroutine: write `{write}`")
    signature = signature_of(function)
    try:
        signature.bind(*range(arguments + 1))
    except TypeError:
        raise DefinitionError(
            f"@{decorator} at {name}: takes ({', '.join(signature.parameters)}): write `{write}`"
        ) from None
    return name


def check_type(kind: object, where: str) -> None:
    if isinstance(kind, Message):
        name = type(kind).__name__
        raise DefinitionError(f"{where}: {name}() is not a protobuf message class, but a message: write {name}")
    if isinstance(kind, str):
        raise DefinitionError(f"{where}: {kind!r} is a string, not a message class: write {kind} without quotes")
    if not is_message_type(kind):
        raise DefinitionError(f"{where}: {kind!r} is not a protobuf message class: {instead(kind)}")


def check_unsigned(where: str, decorator: str, unsigned: object) -> None:
    if unsigned not in ("refuse", "allow"):
        raise DefinitionError(f"@{decorator} at {where}: unsigned={unsigned!r}: use 'refuse' or 'allow'")


def key_function(where: str, kind: type[Message], key: object) -> Callable[[Any], Any] | None:
    """Returns the function for a `key=` argument, which may be a field's name or a path such as ``order.id``."""
    if key is None:
        return None
    if callable(key):
        return _function_of_message(where, "key", key)
    return _field_reader(where, kind, "key", key, (str, int))


def rank_function(
    where: str, kind: type[Message], option: str, value: object, *, is_durable: bool
) -> Callable[[Any], Any] | None:
    """Like `key_function`, for the `option` ``priority`` or ``tenant``."""
    if value is None:
        return None
    if not is_durable:
        raise DefinitionError(f"{where}: {option}= orders durable turns. Add durable=True, or leave {option}= out.")
    if inspect.iscoroutinefunction(value):
        raise DefinitionError(f"{where}: {option}= cannot await a function. Write a regular function.")
    if callable(value):
        return _function_of_message(where, option, value)
    return _field_reader(where, kind, option, value, (int,) if option == "priority" else (str, int))


def _function_of_message(where: str, option: str, function: Callable[..., Any]) -> Callable[[Any], Any]:
    try:
        signature = inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF)
    except TypeError, ValueError:  # Some built-in functions have no signature.
        return function
    try:
        signature.bind(None)
    except TypeError:
        raise DefinitionError(
            f"{where}: {option}= is called with the message, but the function takes "
            f"({', '.join(signature.parameters)}). Write {option}=lambda message: ..."
        ) from None
    return function


def _field_reader(
    where: str, kind: type[Message], option: str, path: object, types: tuple[type, ...]
) -> Callable[[Any], Any]:
    fields: Any = kind.DESCRIPTOR.fields_by_name
    *parents, last = str(path).split(".")
    for name in parents:
        fields = getattr(getattr(fields.get(name), "message_type", None), "fields_by_name", {})
    with suppress(AttributeError):  # a repeated field has no fields
        if last in fields and type((read := attrgetter(str(path)))(kind())) in (*types, type(None)):
            return read
    wanted = "a string or integer" if str in types else "an integer"
    raise DefinitionError(
        f"{where}: {option}={path!r}: write a function, or the name of {wanted} field. {kind.__name__} has the "
        f"fields {', '.join(kind.DESCRIPTOR.fields_by_name)}."
    )


def check_key_scope(where: str, key: object, key_scope: object) -> None:
    if key_scope not in (None, "node", "realm"):
        raise DefinitionError(f"@rpc at {where}: key_scope={key_scope!r} is not a scope. Use 'node' or 'realm'.")
    if key_scope is not None and key is None:
        raise DefinitionError(f"@rpc at {where}: key_scope= needs a key. Add key=, or leave key_scope= out.")


def check_unread(where: str, unread_s: float | None, *, applies: bool) -> None:
    if unread_s is None or unread_s == UNREAD_S:
        return
    check_positive(where, "rpc", unread_s=unread_s)
    if not applies:
        raise DefinitionError(f"@rpc at {where}: unread_s= applies only to generators without durable=. Leave it out.")


def check_approval(where: str, approval: object, when: object) -> None:
    """Raises `DefinitionError` for an invalid approval name or an unusable `when`."""
    if when is not None and (not approval or not callable(when) or inspect.iscoroutinefunction(when)):
        text = "add an approval, such as approval='payments'" if not approval else "write a function that is not async"
        raise DefinitionError(f"{where}: when={when!r}: {text}")
    if not approval:
        return
    try:
        names: tuple[object, ...] = (approval,)
        if isinstance(approval, str) and approval.startswith(f"{TWO_OF}."):
            names = names_of(two_of(*names_of(approval)))
        for name in names:
            check_given_name(name, "approval", "payments")
    except SubjectError as error:
        raise DefinitionError(f"{where}: {error}") from None


def check_counts(where: str, decorator: str, **values: object) -> None:
    for name, value in values.items():
        if not isinstance(value, int) or isinstance(value, bool) or value < 1:
            raise DefinitionError(f"@{decorator} at {where}: {name}={value!r}: use a whole number from 1")


def check_given_name(given: object, label: str, example: str) -> None:
    if not isinstance(given, str):
        raise SubjectError(f"{label}={given!r}: give it a name, such as {example!r}")
    check_name(given, label)


def check_share(where: str, decorator: str, **values: Any) -> None:
    for name, value in values.items():
        try:
            fits = 0.0 <= value <= 1.0
        except TypeError:
            fits = False
        if not fits:
            raise DefinitionError(f"@{decorator} at {where}: {name}={value!r}: use a fraction of the period, 0 to 1")


def check_kinds(where: str, decorator: str, **values: tuple[object, type]) -> None:
    for name, (value, kind) in values.items():
        if value is not None and not isinstance(value, kind):
            raise DefinitionError(f"@{decorator} at {where}: {name}={value!r}: write {name}={kind.__name__}(...)")


def check_stuck_after(where: str, decorator: str, seconds: float | None) -> float | None:
    if seconds not in (None, float("inf")):
        check_positive(where, decorator, stuck_after_s=seconds)
    return seconds


def check_positive(where: str, decorator: str, **values: object) -> None:
    for name, value in values.items():
        if not isinstance(value, int | float) or isinstance(value, bool) or not 0 < value < float("inf"):
            raise DefinitionError(f"@{decorator} at {where}: {name}={value!r}: use a number of seconds above 0")
        if is_time(value):
            raise DefinitionError(f"@{decorator} at {where}: {name}={value!r} is a time. Give a duration in seconds.")

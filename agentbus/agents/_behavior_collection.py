"""Collects the behaviors of an agent class from the marks that decorators leave on its methods. No I/O.

`specs_of` includes inherited behaviors. A method that is overridden without a decorator stops being a behavior.
`undecorated_overrides` finds such methods, so that the node can warn about them.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from copy import copy
from dataclasses import replace
from typing import Any, cast, overload

from google.protobuf.message import Message

from .. import _upward as upward
from ..errors import DefinitionError
from ..messaging._encoding._serialization import full_name
from ._behavior_specs import (
    TURNS_OF,
    AnySpec,
    Behaviors,
    Endpoint,
    EverySpec,
    LifecycleSpec,
    LifespanSpec,
    Meter,
    OnSpec,
    PolicySpec,
    RpcSpec,
)

type Answer[A, Q: Message, R: Message] = Callable[[A, Q, upward.Context], Coroutine[Any, Any, R] | AsyncIterator[R]]

MARK = "__agentbus__"
"""The method attribute that holds the method's specs."""
ADDED_BEHAVIORS = "__agentbus_brings__"
"""The attribute through which a decorator from another package adds behaviors, as a mapping from name to `Rpc`. A class
that has the method gets each of these behaviors once.
"""
NEEDS = "__agentbus_needs__"
"""The attribute through which a decorator from another package names the approval that a method requires."""
FAILED_HANDLERS = "__agentbus_failed_handlers__"
"""The attribute of an `@on_final_failure` hook that holds its handlers, as names or as `UnnamedHandler`."""
METER = "__agentbus_meter__"
"""The attribute through which `@priced` passes its `Meter` to the `@rpc` above it."""


class UnnamedHandler:
    """A handler that is assigned in a class body instead of decorated, so it gets its name with the finished class."""

    name = ""


class Rpc[Q: Message, R: Message]:
    """The descriptor that `@rpc` creates. It is an `Endpoint` on the class and a bound method on an instance."""

    def __init__(self, function: Answer[Any, Q, R], spec: RpcSpec, request: type[Q], reply: type[R]) -> None:
        meter: Meter | None = getattr(function, METER, None)
        self.spec = spec if meter is None else _metered(spec, meter)
        self.endpoint: Endpoint[Q, R] = Endpoint(function.__qualname__, request, reply)
        self._function = function
        self.__doc__ = function.__doc__
        self.__name__ = function.__name__

    @overload
    def __get__(self, obj: None, owner: type) -> Endpoint[Q, R]: ...
    @overload
    def __get__(self, obj: object, owner: type) -> Callable[[Q, upward.Context], Coroutine[Any, Any, R]]: ...
    def __get__(self, obj: object, owner: type) -> Any:
        if obj is None:
            return self.endpoint
        return self._function.__get__(obj, owner)

    def __call__(self, *arguments: Any, **named: Any) -> Coroutine[Any, Any, R] | AsyncIterator[R]:
        """Calls the method. Decorators that are applied on top of `@rpc` need this."""
        return self._function(*arguments, **named)

    def around(self, function: Answer[Any, Q, R]) -> Rpc[Q, R]:
        """Returns a copy of this descriptor that calls `function`, a decorator's wrapper around the method."""
        wrapped = copy(self)
        wrapped._function = function
        return wrapped

    def with_meter(self, meter: Meter) -> Rpc[Q, R]:
        """Returns a copy of this descriptor whose requests are charged."""
        charged = copy(self)
        charged.spec = _metered(self.spec, meter)
        return charged


def _metered(spec: RpcSpec, meter: Meter) -> RpcSpec:
    if spec.durable:
        raise DefinitionError(
            f"{spec.name}: @priced cannot be combined with durable=, because a durable turn continues without its "
            "buyer. Remove one of them."
        )
    return replace(spec, meter=meter)


def add(function: Any, spec: AnySpec) -> None:
    """Adds a behavior spec to a method."""
    setattr(function, MARK, (*getattr(function, MARK, ()), spec))


def add_final_start_hook(function: Any) -> None:
    """Marks a function as a start hook that runs after the agent's own start hooks."""
    add(function, LifecycleSpec(name=function.__name__, when="start", last=True))


def unwrap(cls: type) -> None:
    """Turns each `@rpc` that other decorators have wrapped back into an `Rpc`, which calls those decorators.

    Raises:
        DefinitionError: a decorator without `functools.wraps` hides a behavior, which would never be called.
    """
    for name in _names(cls):
        member = inspect.getattr_static(cls, name)
        if isinstance(member, Rpc | type) or not callable(member):
            continue
        inner: Any = member
        while inner is not None and not isinstance(inner, Rpc):
            inner = getattr(inner, "__wrapped__", None)
        if inner is not None:
            setattr(cls, name, cast("Rpc[Any, Any]", inner).around(cast("Answer[Any, Any, Any]", member)))
        elif not _is_marked(member) and any(map(_is_behavior, _enclosed(member))):
            raise DefinitionError(
                f"{cls.__qualname__}.{name}: a decorator hides the behavior, so it would never be called. Use "
                "functools.wraps in that decorator, or put it below the agentbus decorator."
            )


def _enclosed(function: object) -> Iterator[object]:
    """The values in a function's closure."""
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # the cell is still empty
            yield cell.cell_contents


def _is_behavior(member: object) -> bool:
    return isinstance(member, Rpc) or (inspect.isfunction(member) and _is_marked(member))


def _is_marked(member: object) -> bool:
    return any(hasattr(member, mark) for mark in (MARK, ADDED_BEHAVIORS, FAILED_HANDLERS))


def bring(cls: type, root: type) -> None:
    """Adds the `ADDED_BEHAVIORS` of methods to their class. Base classes derived from `root` already have theirs.

    Raises:
        DefinitionError: the class already has another attribute with that name.
    """
    for base in cls.__mro__:
        if base is not cls and issubclass(base, root):
            continue
        for member in tuple(vars(base).values()):
            function = getattr(member, "__func__", member)
            brought: dict[str, Rpc[Any, Any]] = (
                getattr(function, ADDED_BEHAVIORS, {}) if inspect.isfunction(function) else {}
            )
            if brought and function is not member:
                text = f"{cls.__qualname__}: {function.__name__!r} is static. Write `async def name(self, ...)`"
                raise DefinitionError(text)
            if isinstance(member, Rpc) and member.spec.meter is not None:
                brought = dict(member.spec.meter.behaviors)
            for name, behavior in brought.items():
                if inspect.getattr_static(cls, name, behavior) is not behavior:
                    raise DefinitionError(f"{cls.__qualname__}.{name}: agentbus needs this name. Rename it.")
                setattr(cls, name, behavior)


def specs_of(cls: type) -> Behaviors:
    """Collects the behaviors of a class, starting with its base classes. Raises `DefinitionError` if two `@rpc` methods
    take the same request type.
    """
    found: list[AnySpec] = []
    members = [inspect.getattr_static(cls, name) for name in _names(cls)]
    for member in members:
        found.extend(_specs_in(cls, member))
    rpcs = tuple(spec for spec in found if isinstance(spec, RpcSpec))
    _check_one_answer(cls, rpcs)
    turns = {TURNS_OF + spec.name for spec in rpcs if spec.durable}  # A subclass may have removed a durable method.
    found = [spec for spec in found if not spec.name.startswith(TURNS_OF) or spec.name in turns]
    _check_failure_hooks(cls, members, found)
    lifecycle = [spec for spec in found if isinstance(spec, LifecycleSpec)]
    return Behaviors(
        on=tuple(spec for spec in found if isinstance(spec, OnSpec)),
        rpc=rpcs,
        every=tuple(spec for spec in found if isinstance(spec, EverySpec)),
        start=tuple(sorted((spec for spec in lifecycle if spec.when == "start"), key=lambda spec: spec.last)),
        stop=tuple(spec for spec in lifecycle if spec.when == "stop"),
        lifespans=tuple(spec for spec in found if isinstance(spec, LifespanSpec)),
        needs=tuple(sorted({spec.approval for spec in rpcs if spec.approval} | _needs_in(members))),
    )


def failure_hook_of(cls: type, handler: str) -> str:
    """Returns the name of a handler's `@on_final_failure` hook, or an empty string."""
    members = ((name, inspect.getattr_static(cls, name)) for name in _names(cls))
    return next((name for name, member in members if handler in _failed_handlers(member)), "")


def _failed_handlers(member: object) -> tuple[str, ...]:
    handlers = getattr(member, FAILED_HANDLERS, ()) if inspect.isfunction(member) else ()
    return tuple(each.name if isinstance(each, UnnamedHandler) else each for each in handlers)


def _check_failure_hooks(cls: type, members: list[Any], specs: list[AnySpec]) -> None:
    hooks: dict[str, str] = {}
    for member in members:
        for handler in _failed_handlers(member):
            where = f"@on_final_failure at {cls.__qualname__}.{member.__name__}"
            if not any(spec.name == handler and _is_stored_work(spec) for spec in specs):
                raise DefinitionError(
                    f"{where}: {handler!r} is not a method of this class that handles stored work, so it has no "
                    "final failure. Name a durable @rpc, a durable @on, a @cron, or an entity's @on(key=...) or "
                    "@reminder. For live work, catch the error in the handler or in its caller."
                )
            if (other := hooks.setdefault(handler, member.__name__)) != member.__name__:
                raise DefinitionError(f"{where}: {handler!r} already has the hook {other!r}. Merge the two hooks.")


def _is_stored_work(spec: AnySpec) -> bool:
    if isinstance(spec, OnSpec):
        return bool(spec.durable or spec.key)
    return isinstance(spec, RpcSpec) and spec.durable


def undecorated_overrides(cls: type) -> Iterator[str]:
    """Yields the qualified name of each method that replaces an inherited behavior, but is not a behavior itself.

    A class removes a behavior on purpose by setting its name to None.
    """
    for name in _names(cls):
        owners = [base for base in cls.__mro__ if name in vars(base)]
        for member in (vars(owner)[name] for owner in owners):
            if _is_behavior(member):
                if member is not vars(owners[0])[name]:
                    yield f"{owners[0].__qualname__}.{name}"
                break
            if not inspect.isfunction(member):
                break


def undecorated_hooks(cls: type) -> Iterator[str]:
    """Yields the name of each plain method that is named after a lifecycle decorator, and overrides no behavior."""
    for name in ("on_start", "on_stop", "lifespan"):
        members = [vars(base)[name] for base in cls.__mro__ if name in vars(base)]
        if members and inspect.isfunction(members[0]) and not any(map(_is_behavior, members)):
            yield name


def _needs_in(members: list[Any]) -> set[str]:
    """Returns the approvals that are named in `NEEDS` attributes."""
    return {getattr(member, NEEDS) for member in members if inspect.isfunction(member) and hasattr(member, NEEDS)}


def _names(cls: type) -> dict[str, None]:
    """Returns the names of the class's attributes, starting with its base classes."""
    names: dict[str, None] = {}
    for base in reversed(cls.__mro__):
        names.update(dict.fromkeys(vars(base)))
    return names


def _specs_in(cls: type, member: object) -> tuple[AnySpec, ...]:
    if isinstance(member, Rpc):
        specs: tuple[AnySpec, ...] = (cast("Rpc[Any, Any]", member).spec,)
    else:
        specs = getattr(getattr(member, "__func__", member), MARK, ())
        if inspect.isfunction(member) and hasattr(member, METER):
            raise DefinitionError(
                f"{cls.__qualname__}.{member.__name__}: only requests can have a price. Write @rpc(...) above @priced."
            )
    for spec in specs:
        if isinstance(spec, LifespanSpec) and len(specs) > 1:
            raise DefinitionError(
                f"{cls.__qualname__}: {spec.name!r} is both a @lifespan and another behavior. Write two methods."
            )
        if isinstance(member, staticmethod | classmethod):
            raise DefinitionError(f"{cls.__qualname__}: {spec.name!r} is static. Write `async def name(self, ...)`")
        if isinstance(spec, PolicySpec) and not spec.cost:
            raise DefinitionError(
                f"{cls.__qualname__}: {spec.name!r} bids without a cost. Mark a method with `@{spec.name}.cost`"
            )
        if spec.name.startswith("__") and not spec.name.endswith("__"):
            raise DefinitionError(
                f"{cls.__qualname__}: {spec.name!r} starts with two underscores, so Python renames it. "
                "Use one underscore."
            )
    return specs


def _check_one_answer(cls: type, rpcs: tuple[RpcSpec, ...]) -> None:
    answers: dict[type[Message], str] = {}
    for spec in rpcs:
        other = answers.setdefault(spec.type, spec.name)
        if other != spec.name:
            raise DefinitionError(
                f"{cls.__qualname__}: both {other!r} and {spec.name!r} are @rpc for {full_name(spec.type)}: "
                "an agent can have only one @rpc for each type. Give one of them its own type."
            )

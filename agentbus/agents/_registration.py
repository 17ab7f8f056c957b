"""What decorators leave on the methods of an agent, and the behaviors that a class has by them. Pure.

`specs_of` collects the behaviors of a class, inherited ones included. A method that is overridden without a decorator
is no longer a behavior.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from copy import copy
from typing import Any, Generic, TypeVar, cast, overload

from google.protobuf.message import Message

from .. import _late as late
from ..errors import DefinitionError
from ..messaging._serialization import full_name
from ._behavior_specs import (
    AnySpec,
    Behaviors,
    Endpoint,
    EverySpec,
    LifecycleSpec,
    LifespanSpec,
    OnSpec,
    PolicySpec,
    RpcSpec,
)

A = TypeVar("A")
Q = TypeVar("Q", bound=Message)
R = TypeVar("R", bound=Message)

Answer = Callable[[A, Q, "late.Context"], Coroutine[Any, Any, R] | AsyncIterator[R]]

MARK = "__agentbus__"
"""The attribute of a method that has its specs."""
BRINGS = "__agentbus_brings__"
"""The attribute by which a decorator of another package brings behaviors: a mapping from name to `Rpc`. A class gets
them with the method, once for each name."""
NEEDS = "__agentbus_needs__"
"""The attribute by which a decorator of another package names the approval without which a method does nothing."""


class Rpc(Generic[Q, R]):
    """The descriptor that `@rpc` leaves in the class: `Endpoint` on the class, the bound method on an instance."""

    def __init__(self, function: Answer[Any, Q, R], spec: RpcSpec, request: type[Q], reply: type[R]) -> None:
        self.spec = spec
        self.endpoint: Endpoint[Q, R] = Endpoint(function.__qualname__, request, reply)
        self._function = function
        self.__doc__ = function.__doc__
        self.__name__ = function.__name__

    @overload
    def __get__(self, obj: None, owner: type) -> Endpoint[Q, R]: ...
    @overload
    def __get__(self, obj: object, owner: type) -> Callable[[Q, late.Context], Coroutine[Any, Any, R]]: ...
    def __get__(self, obj: object, owner: type) -> Any:
        if obj is None:
            return self.endpoint
        return self._function.__get__(obj, owner)

    def __call__(self, *arguments: Any, **named: Any) -> Coroutine[Any, Any, R] | AsyncIterator[R]:
        """Calls the method, as a decorator above this one does."""
        return self._function(*arguments, **named)

    def around(self, function: Answer[Any, Q, R]) -> Rpc[Q, R]:
        """The same endpoint, answered by `function`, into which a decorator has wrapped it."""
        wrapped = copy(self)
        wrapped._function = function
        return wrapped


def add(function: Any, spec: AnySpec) -> None:
    """Marks a method as one more behavior."""
    setattr(function, MARK, (*getattr(function, MARK, ()), spec))


def unwrap(cls: type) -> None:
    """Finds each `@rpc` that other decorators have wrapped, and makes an `@rpc` of it again that calls them.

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
        elif not (hasattr(member, MARK) or hasattr(member, BRINGS)) and any(map(_is_behavior, _enclosed(member))):
            raise DefinitionError(
                f"{cls.__qualname__}.{name}: a decorator hides the behavior, and nothing would reach it: use "
                "functools.wraps in that decorator, or write it below agentbus's own"
            )


def _enclosed(function: object) -> Iterator[object]:
    """The values in a function's closure."""
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # it is still empty
            yield cell.cell_contents


def _is_behavior(member: object) -> bool:
    return isinstance(member, Rpc) or (
        inspect.isfunction(member) and (hasattr(member, MARK) or hasattr(member, BRINGS))
    )


def bring(cls: type, root: type) -> None:
    """Gives a class the behaviors that decorators of its methods bring, see `BRINGS`. Those of its bases under `root`
    have theirs already.

    Raises:
        DefinitionError: the class has something else of that name.
    """
    for base in cls.__mro__:
        if base is not cls and issubclass(base, root):
            continue
        for member in tuple(vars(base).values()):
            function = getattr(member, "__func__", member)
            brought: dict[str, Rpc[Any, Any]] = getattr(function, BRINGS, {}) if inspect.isfunction(function) else {}
            if brought and function is not member:
                text = f"{cls.__qualname__}: {function.__name__!r} is static: write `async def name(self, ...)`"
                raise DefinitionError(text)
            for name, behavior in brought.items():
                if inspect.getattr_static(cls, name, behavior) is not behavior:
                    raise DefinitionError(f"{cls.__qualname__}.{name}: agentbus needs this name: take another")
                setattr(cls, name, behavior)


def specs_of(cls: type) -> Behaviors:
    """The behaviors of a class, base classes' first. Raises `DefinitionError` for two `@rpc` of one request type."""
    found: list[AnySpec] = []
    members = [inspect.getattr_static(cls, name) for name in _names(cls)]
    for member in members:
        found.extend(_specs_in(cls, member))
    rpcs = tuple(spec for spec in found if isinstance(spec, RpcSpec))
    _check_one_answer(cls, rpcs)
    lifecycle = [spec for spec in found if isinstance(spec, LifecycleSpec)]
    return Behaviors(
        on=tuple(spec for spec in found if isinstance(spec, OnSpec)),
        rpc=rpcs,
        every=tuple(spec for spec in found if isinstance(spec, EverySpec)),
        start=tuple(spec for spec in lifecycle if spec.when == "start"),
        stop=tuple(spec for spec in lifecycle if spec.when == "stop"),
        lifespans=tuple(spec for spec in found if isinstance(spec, LifespanSpec)),
        needs=tuple(sorted({spec.approval for spec in rpcs if spec.approval} | _needs_in(members))),
    )


def _needs_in(members: list[Any]) -> set[str]:
    """The approvals that decorators of other packages have named: see `NEEDS`."""
    return {getattr(member, NEEDS) for member in members if inspect.isfunction(member) and hasattr(member, NEEDS)}


def _names(cls: type) -> dict[str, None]:
    """The names of the class's attributes, base classes' first."""
    names: dict[str, None] = {}
    for base in reversed(cls.__mro__):
        names.update(dict.fromkeys(vars(base)))
    return names


def _specs_in(cls: type, member: object) -> tuple[AnySpec, ...]:
    if isinstance(member, Rpc):
        specs: tuple[AnySpec, ...] = (cast("Rpc[Any, Any]", member).spec,)
    else:
        specs = getattr(getattr(member, "__func__", member), MARK, ())
    for spec in specs:
        if isinstance(spec, LifespanSpec) and len(specs) > 1:
            raise DefinitionError(
                f"{cls.__qualname__}: {spec.name!r} is a @lifespan and another behavior: write two methods"
            )
        if isinstance(member, staticmethod | classmethod):
            raise DefinitionError(f"{cls.__qualname__}: {spec.name!r} is static: write `async def name(self, ...)`")
        if isinstance(spec, PolicySpec) and not spec.cost:
            raise DefinitionError(
                f"{cls.__qualname__}: {spec.name!r} bids without a cost: mark a method with `@{spec.name}.cost`"
            )
        if spec.name.startswith("__") and not spec.name.endswith("__"):
            raise DefinitionError(
                f"{cls.__qualname__}: {spec.name!r} begins with two underscores, so Python renames it: use one"
            )
    return specs


def _check_one_answer(cls: type, rpcs: tuple[RpcSpec, ...]) -> None:
    answers: dict[type[Message], str] = {}
    for spec in rpcs:
        other = answers.setdefault(spec.type, spec.name)
        if other != spec.name:
            raise DefinitionError(
                f"{cls.__qualname__}: both {other!r} and {spec.name!r} are @rpc for {full_name(spec.type)}: "
                "an agent answers a type once; give one of them a type of its own"
            )

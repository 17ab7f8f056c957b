"""Takes the transport and the realm from a `Node` or a `Context`. A transport alone does not know its realm."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate, Protocol, cast, overload

from ..errors import ConfigurationError
from ..transports._interface import Transport
from ._handler_context import bus_of
from ._request_and_gather import Speaker


class FallbackRealm(str):
    """The default of a `realm` parameter. It applies only to a bare transport."""

    __slots__ = ()


DEFAULT_REALM = FallbackRealm("default")


def transport_and_realm(source: Speaker | Transport, realm: str = DEFAULT_REALM) -> tuple[Transport, str]:
    """Return the transport and the realm of a node or a context. A realm that the user has passed takes precedence.

    Raises:
        ConfigurationError: `source` is neither a node, nor a context, nor a transport.
    """
    if isinstance(source, Speaker):
        bus = bus_of(source)
        return bus.transport, bus.subjects.realm if isinstance(realm, FallbackRealm) else realm
    if not hasattr(source, "ensure_stream"):
        raise ConfigurationError(f"the first argument is of type {type(source).__name__}. Pass a Node or a Context.")
    return source, str(realm) if isinstance(realm, FallbackRealm) else realm


class RealmFunction[**P, R_co](Protocol):
    """A function that takes either a node or a context, or a transport and a realm."""

    @overload
    def __call__(self, node: Speaker, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(
        self, transport: Transport, realm: str, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, R_co]: ...


def accepts_node[**P, R_co](
    function: Callable[Concatenate[Transport, str, P], Awaitable[R_co]],
) -> RealmFunction[P, R_co]:
    """Let callers pass a node or a context in place of a function's first two arguments, `transport` and `realm`."""

    @wraps(function)
    async def call(*args: Any, **kwargs: Any) -> Any:
        if args and isinstance(args[0], Speaker):
            args = (*transport_and_realm(args[0], kwargs.pop("realm", DEFAULT_REALM)), *args[1:])
        return await function(*args, **kwargs)

    return cast("RealmFunction[P, R_co]", call)

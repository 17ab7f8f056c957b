"""The value that `limit` returns. It has no state, because all copies of an agent share the state."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from math import inf
from typing import Any

from google.protobuf.message import Message

from ..._support._validation import check_duration, shown
from ...agents._handler_context import Context, host_of
from ...agents._middleware import Handler, built_in, limit_of
from ...agents._send_argument_validation import is_number
from ...errors import ConfigurationError, DefinitionError
from ._model import LimitTerms


class FleetLimit:
    """A limit for all copies of an agent. Create it with `limit`.

    Attributes:
        owner: The class in whose body the limit has a name, if any.
    """

    def __init__(self, *conditions: Any) -> None:
        terms = LimitTerms(*conditions)
        for name in "rate", "period_s", "tenant_rate":
            value: Any = getattr(terms, name)
            if not (
                0 < value < inf
                if is_number(value) and not isinstance(value, bool)
                else value is None and name != "period_s"
            ):
                raise ConfigurationError(f"limit: {name}={shown(value)} is invalid. Pass a number above 0.")
        for name in "running", "tenant_running":
            value = getattr(terms, name)
            if value is not None and (type(value) is not int or value < 1):
                raise ConfigurationError(f"limit: {name}={shown(value)} is invalid. Pass a whole number, at least 1.")
        check_duration("limit: period_s", terms.period_s)
        if terms.rate is None and not terms.has_slots and not terms.has_tenants:
            raise ConfigurationError("limit() has no condition. Pass a rate, as in limit(10), or limit(running=4).")
        if terms.rate is None and terms.tenant_rate is None and terms.period_s != LimitTerms().period_s:
            raise ConfigurationError(
                "limit: period_s= is the period of a rate, but there is none. Pass a rate, as in "
                "limit(600, period_s=60, running=4), or leave period_s= out."
            )
        self.terms = terms
        self.owner: type | None = None
        built_in(self)

    def __repr__(self) -> str:
        given = (f"{name}={value!r}" for name, value in self.terms._asdict().items() if value is not None)
        return f"limit({', '.join(given)})"

    def __set_name__(self, owner: type, name: str) -> None:
        if self.owner is None:
            self.owner = owner
        elif not issubclass(owner, self.owner) and owner.__qualname__ != self.owner.__qualname__:
            raise shared_limit(f"{owner.__qualname__}.{name}", self.owner.__qualname__)

    @property
    def __agentbus_limit__(self) -> FleetLimit:
        """The limit that an agent declares by having this object as an attribute."""
        return self

    def __call__(self, handler: Handler, name: str = "") -> Handler:
        """Wrap a handler. `name` is empty if other middleware applies this limit, so that its method is unknown."""

        async def limited(message: Message, ctx: Context) -> Message | None:
            limits = host_of(ctx).open_limits()
            return await limits.handle(self, name, partial(handler, message, ctx), message, ctx)

        return limited


def shared_limit(user: str, owner: str) -> DefinitionError:
    """Return the error for a limit that two agents use."""
    return DefinitionError(
        f"{user} uses a limit of {owner}, but a limit covers the copies of only one agent name. Give each agent its "
        "own limit, or put the limited call into a method of one agent, and send requests to that agent."
    )


def declared_limits(agent: object) -> Iterator[tuple[str, FleetLimit]]:
    """Yield the limits among an agent's attributes, followed by the limits of attributes such as models."""
    members = {name: value for owner in (*reversed(type(agent).__mro__), agent) for name, value in vars(owner).items()}
    for name in sorted(members, key=lambda name: type(members[name]) is not FleetLimit):
        if (limit := limit_of(members[name])) is not None:
            yield name, limit

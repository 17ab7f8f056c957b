"""Lets the reader of a consumer replace `ConsumerSpec.max_in_flight` with a number that it can change at any time.

This is not part of the `Transport` interface. A custom transport sees the usual fields of a `ConsumerSpec`, and fetches
up to `max_in_flight` jobs.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Protocol

from ._stream_specs import ConsumerSpec, StoredMessage


class Takeover(Protocol):
    """Lets a reader continue a delivery that any reader of its consumer has returned with a delay."""

    def report_progress(self, address: str) -> None:
        """Replace the delay with `ConsumerSpec.ack_wait_s`. See `address_of`."""
        ...

    def take_over(self, address: str, message: StoredMessage, attempt: int) -> None:
        """Pass the delivery to this reader's receiver. The caller must ensure that no other reader does the same."""
        ...


@dataclass(slots=True, eq=False)
class Demand:
    """The number of unsettled jobs that a reader wants.

    Attributes:
        limit: That number, which the reader changes. It exceeds `max_in_flight` only for turns that wait for turns.
        ahead: The jobs to fetch in addition, which the reader sets aside if it cannot start them.
        pull: Fetches more jobs after `limit` has risen. A transport that follows the demand sets it.
        cancel_pulls: Ends the requests that were sent under a higher limit. A transport with such requests sets it.
        takeover: A transport that supports it sets it.
    """

    limit: int
    ahead: int = 0
    pull: Callable[[], None] | None = None
    cancel_pulls: Callable[[], None] | None = None
    takeover: Takeover | None = None


class _SpecWithDemand(ConsumerSpec):
    """The demand is not a field, because a custom transport may copy or serialize the fields."""

    __slots__ = ("demand",)


def with_demand(spec: ConsumerSpec, demand: Demand) -> ConsumerSpec:
    """Return a copy of `spec` that carries `demand` to the transport."""
    copy = _SpecWithDemand(**asdict(spec))
    object.__setattr__(copy, "demand", demand)
    return copy


def demand_of(spec: ConsumerSpec) -> Demand:
    """Return the demand that `spec` carries, or else a constant demand."""
    return getattr(spec, "demand", None) or Demand(spec.max_in_flight)

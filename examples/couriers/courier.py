"""A courier: an agent that bids for jobs, and does those that it wins.

The decorator of `deliver` is its policy, which decides the bid. Couriers differ in nothing else.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from agentbus import Agent, Context
from agentbus.negotiation import Terms
from agentbus.policies import Past, Policy, Strategy

from .town import LIMIT, Rider
from .v1.couriers_pb2 import Delivery, Receipt

Deliver = Callable[[Any, Delivery, Context], Coroutine[Any, Any, Receipt]]
Decorator = Callable[[Deliver], Policy[Delivery, Receipt]]
"""`cooperative(Delivery, Receipt)`, `competitive(...)` or `hybrid(...)`."""


class Courier(Agent):
    """A courier that records its own jobs and earnings.

    Args:
        rider: the courier's depot and rate.
        limit: the maximum number of jobs.
    """

    def __init__(self, rider: Rider, limit: int = LIMIT) -> None:
        self.rider = rider
        self.limit = limit
        self.done: list[int] = []
        self.spent = 0
        self.income = 0.0

    @property
    def profit(self) -> float:
        """The courier's profit, in cents."""
        return self.income - self.spent

    def fare(self, job: Delivery) -> float | None:
        """Return the cost of a job in cents, or None if the courier has reached its daily limit."""
        return float(self.rider.cost(job)) if len(self.done) < self.limit else None

    def note(self, job: Delivery, payment: float) -> None:
        """Record a finished job."""
        self.done.append(job.number)
        self.spent += self.rider.cost(job)
        self.income += payment


def hired(policy: Decorator) -> type[Courier]:
    """Create a courier class with the given policy."""

    class Hired(Courier):
        @policy
        async def deliver(self, job: Delivery, ctx: Context) -> Receipt:
            """Deliver the parcel."""
            assert ctx.contract is not None
            self.note(job, ctx.contract.payment)
            return Receipt(number=job.number, courier=ctx.me)

        @deliver.cost
        def cost(self, job: Delivery) -> float | None:
            """Return the cost, or None to refuse the job."""
            return self.fare(job)

    return Hired


def asking(markup: float) -> Strategy:
    """Return a strategy that adds a markup. If other bids set the price, the strategy bids the true cost."""

    def strategy(cost: float, terms: Terms, history: Sequence[Past], /) -> float:
        return cost if terms.second_price else cost * (1 + markup)

    return strategy

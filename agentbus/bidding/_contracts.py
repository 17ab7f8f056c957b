"""A contract as its winner sees it, and its state while it is under way. Pure."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from ._contract_net import Terms


class Contract(NamedTuple):
    """An award as its winner sees it: ``ctx.contract``.

    Attributes:
        job: the job's id, for ``agentbus why``.
        buyer: the name of the buyer.
        terms: the terms of the call, such as the job's value and its team.
        bid: this agent's bid.
        cost: the job's cost for this agent.
        price: the price by the award rule.
        payment: the amount due to this agent, by the weight of its policy.
    """

    job: str
    buyer: str
    terms: Terms
    bid: float
    cost: float
    price: float
    payment: float


@dataclass(slots=True)
class Engagement:
    """A contract under way at its winner.

    Attributes:
        cancelled: the buyer wants it no longer.
        ended: it is done, failed or given up.
        kept: the winner does it itself.
        stop: ends its handler, while that runs.
    """

    contract: Contract
    cancelled: bool = False
    ended: bool = False
    kept: bool = False
    stop: Callable[[], None] | None = None

    def cancel(self) -> None:
        """Ends it, or lets it not begin."""
        self.cancelled = True
        if self.stop is not None:
            self.stop()

    def begin(self, stop: Callable[[], None], *, late: bool) -> bool:
        """Its handler is about to run. False: it is over, cancelled or `late`."""
        if late or self.cancelled:
            self.end()
            return False
        self.stop = stop
        return True

    def end(self) -> None:
        """It is over."""
        self.ended = True
        self.stop = None

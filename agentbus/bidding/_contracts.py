"""A contract from the winner's point of view, and its state while the job runs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from ._contract_net import Terms


class Contract(NamedTuple):
    """The award that an agent has won, available as ``ctx.contract``.

    Attributes:
        job: The id of the job, for ``agentbus why``.
        buyer: The name of the buyer.
        terms: The terms of the call, such as the job's value and its team.
        bid: This agent's bid.
        cost: This agent's cost for the job.
        price: The price that the award rule set.
        payment: The amount due to this agent, which depends on the weight of its policy.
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
    """The state of a contract that its winner is working on.

    Attributes:
        cancelled: Whether the buyer has cancelled the job.
        ended: Whether the job is done, has failed or was abandoned.
        kept: Whether the winner does the job itself instead of subcontracting it.
        stop: Stops the handler, while the handler is running.
    """

    contract: Contract
    cancelled: bool = False
    ended: bool = False
    kept: bool = False
    stop: Callable[[], None] | None = None

    def cancel(self) -> None:
        """Stop the handler, or prevent it from starting."""
        self.cancelled = True
        if self.stop is not None:
            self.stop()

    def begin(self, stop: Callable[[], None], *, late: bool) -> bool:
        """Register the handler that is about to run. If the job is cancelled or `late`, end it and return False."""
        if late or self.cancelled:
            self.end()
            return False
        self.stop = stop
        return True

    def end(self) -> None:
        self.ended = True
        self.stop = None

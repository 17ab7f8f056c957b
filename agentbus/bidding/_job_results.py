"""The result of a job, for its buyer. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from google.protobuf.message import Message

from ..errors import AgentBusError

R = TypeVar("R", bound=Message)


@dataclass(frozen=True, slots=True, kw_only=True)
class Winner(Generic[R]):
    """An agent that completed a job.

    Attributes:
        agent: The agent that won the job.
        by: The agent that did the job. This is the winner, unless the winner was busy and subcontracted the job.
        bid: The winner's bid.
        price: The price that the award rule set.
        payment: The amount due to the winner. It depends on the price, the weight of the winner's policy, and what the
            winner saved by subcontracting.
        result: The result of the job.
    """

    agent: str
    by: str
    bid: float
    price: float
    payment: float
    result: R


@dataclass(frozen=True, slots=True, kw_only=True)
class Deal(Generic[R]):
    """The outcome of a completed job.

    Attributes:
        job: The id of the job, for ``agentbus why``.
        winners: The agents that did the job, best bid first. There is one, unless the award rule is `lowest_bids`.
        bidders: The number of agents that replied to the call for proposals.
        refusals: The reason of each agent that made no valid bid, by name.
        failures: The error of each winner that failed before the job was done, by name.
    """

    job: str
    winners: tuple[Winner[R], ...]
    bidders: int
    refusals: Mapping[str, AgentBusError] = field(default_factory=dict[str, AgentBusError])
    failures: Mapping[str, AgentBusError] = field(default_factory=dict[str, AgentBusError])

    @property
    def result(self) -> R:
        """The result of the best winner."""
        return self.winners[0].result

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
    """An agent that did a job.

    Attributes:
        agent: the agent that won the job.
        by: the agent that did it: the winner, unless that was busy and offered the job to others.
        bid: the winner's bid.
        price: the price by the award rule.
        payment: the amount due to the winner. It follows from the price, the weight of the winner's policy, and what
            the winner saved by offering the job to others.
        result: the result.
    """

    agent: str
    by: str
    bid: float
    price: float
    payment: float
    result: R


@dataclass(frozen=True, slots=True, kw_only=True)
class Deal(Generic[R]):
    """How a job was done.

    Attributes:
        job: the job's id, for ``agentbus why``.
        winners: the agents that did it, the best bid first: one, unless the award rule is `lowest_bids`.
        bidders: the number of agents that answered the call.
        refusals: the agents without a valid bid: name to reason.
        failures: the winners that failed before the job was done: name to error.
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

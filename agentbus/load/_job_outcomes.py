"""Summarize the winners, prices and waiting times of the jobs in a load test, in constant memory."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Any

from ..bidding._awarded_jobs import Deal
from ..errors import AgentBusError, AllFailed, NoBids
from ._latency_histograms import Latencies


@dataclass(slots=True)
class Prices:
    """Running statistics of prices. The first and the last price show whether prices drift."""

    count: int = 0
    mean: float = 0.0
    lowest: float = inf
    highest: float = -inf
    first: float = 0.0
    last: float = 0.0

    def add(self, price: float) -> None:
        if not self.count:
            self.first = price
        self.count += 1
        self.mean += (price - self.mean) / self.count
        self.lowest = min(self.lowest, price)
        self.highest = max(self.highest, price)
        self.last = price

    def summary(self) -> dict[str, float]:
        """Return the statistics by name, or nothing if there was no price."""
        if not self.count:
            return {}
        return {"min": self.lowest, "mean": self.mean, "max": self.highest, "first": self.first, "last": self.last}


@dataclass(slots=True)
class BidderOutcomes:
    """The results of all copies of one agent.

    Attributes:
        policy: the policy at the start of the test. It is empty for an agent that joined later.
        prices: the prices of the jobs that the agent did.
        refused, failed: the numbers of jobs for which it did not bid, and that it won but did not complete.
    """

    policy: str = ""
    prices: Prices = field(default_factory=Prices)
    refused: int = 0
    failed: int = 0


class JobOutcomes:
    """The results of the jobs of one test.

    Args:
        policies: the policy of each known bidder, by name. These bidders are reported even if they win nothing.
    """

    def __init__(self, policies: Mapping[str, str]) -> None:
        self.prices = Prices()
        self.without_bid = 0
        self.waited = Latencies()
        self.bidders = defaultdict(BidderOutcomes, {name: BidderOutcomes(policy) for name, policy in policies.items()})

    def add_deal(self, deal: Deal[Any], *, completed: bool = True) -> None:
        """Count an awarded job. `completed` is false if its streaming result has failed."""
        self._count(deal.refusals, deal.failures)
        self.waited.add(deal.waited_s)
        for winner in deal.winners:
            if completed:
                self.prices.add(winner.price)
                self.bidders[winner.agent].prices.add(winner.price)
            else:
                self.bidders[winner.agent].failed += 1

    def add_error(self, error: AgentBusError) -> None:
        """Count a job that has no deal."""
        if isinstance(error, NoBids):
            self.without_bid += 1
            self._count(refused=error.refusals)
        elif isinstance(error, AllFailed):
            self._count(failed=error.failures)

    def _count(self, refused: Iterable[str] = (), failed: Iterable[str] = ()) -> None:
        for name in refused:
            self.bidders[name].refused += 1
        for name in failed:
            self.bidders[name].failed += 1

    def share(self, bidder: BidderOutcomes) -> float:
        """Return a bidder's share of the completed jobs, from 0 to 1."""
        return bidder.prices.count / max(1, self.prices.count)

    def document(self) -> dict[str, Any]:
        """Return the results for JSON output."""
        bidders = {
            name: {
                "policy": bidder.policy,
                "done": bidder.prices.count,
                "share": self.share(bidder),
                "refused": bidder.refused,
                "failed": bidder.failed,
                "prices": bidder.prices.summary(),
            }
            for name, bidder in sorted(self.bidders.items())
        }
        return {
            "without_bid": self.without_bid,
            "prices": self.prices.summary(),
            "waited_ms": self.waited.summary() if self.waited.count else {},
            "bidders": bidders,
        }

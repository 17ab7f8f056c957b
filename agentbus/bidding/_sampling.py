"""Decides which bidders a job with ``sample=`` is offered to, and when their bids suffice. No I/O.

A call to all bidders costs three messages for each of them. The best of a few random bidders is usually idle too, so a
sample balances the load almost as well at a constant cost. Some jobs still go to all bidders, because the buyer learns
of new bidders from their bids.

Source: K. Ousterhout et al., "Sparrow: Distributed, Low Latency Scheduling", SOSP 2013.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf

from .._support._subjects import LONGEST, check_name
from ..errors import AgentBusError, SubjectError
from ._contract_net import CallAgain, Candidate, Effect
from ._job_records import DISCOVERY_S, REMEMBER
from ._standing_offer import StandingOffer

REDISCOVERY_S = 30.0
"""Seconds after which the next job goes to all bidders, even if there have been few jobs."""

Picker = Callable[[list[str], int], list[str]]
"""Returns the given number of random bidders, like `random.sample`."""


def _is_valid_node(node: str) -> bool:
    try:
        check_name(node)
    except SubjectError:
        return False
    return len(node) <= LONGEST // 2  # The rest of the inbox's subject must fit too.


class BidderPool:
    """The bidders of one job type from which a node draws its samples.

    Attributes:
        nodes: The node of each bidder, by key.
    """

    def __init__(self) -> None:
        self.nodes: dict[str, str] = {}
        self._called: frozenset[str] = frozenset()  # the bidders that were known at the last call to all bidders
        self._called_s = -inf
        self._samples = 0  # the number of sampled jobs since that call

    def add(self, bidder: str, node: str) -> None:
        """Record a bidder's node. An invalid name is ignored, and the oldest bidder is dropped if the pool is full."""
        if not _is_valid_node(node):
            return
        self.nodes[bidder] = node
        if len(self.nodes) > REMEMBER:
            del self.nodes[next(iter(self.nodes))]

    def choose(self, size: int, known: frozenset[str], pick: Picker, now: float) -> list[str]:
        """Return the bidders for a job's first call, or an empty list if it must go to all bidders."""
        # With n bidders, one such call for every n jobs adds three messages to the average job.
        is_due = self._samples >= len(known) or now >= self._called_s + REDISCOVERY_S
        if is_due or not known.difference(self.nodes) <= self._called:
            self.nodes = {bidder: node for bidder, node in self.nodes.items() if bidder in known}
            self._called = known
            self._called_s = now
            self._samples = 0
            return []
        self._samples += 1
        return self.draw(size, known, pick)

    def draw(self, size: int, among: frozenset[str], pick: Picker) -> list[str]:
        """Return random bidders, or an empty list if there are too few."""
        bidders = [bidder for bidder in self.nodes if bidder in among]
        if len(bidders) <= size:
            return []
        return pick(bidders, size)


class SampledOffer(StandingOffer):
    """A `StandingOffer` that calls again if a sample makes too few bids.

    Attributes:
        is_sampling: Whether only a sample has received the current call.
        working: See `JobQueue`. The buyer sets it.
    """

    is_sampling = False
    working: Mapping[str, int]

    def restrict(self, sample: frozenset[str]) -> None:
        """Wait only for the bidders in a sample."""
        self.is_sampling = True
        self._awaited = set(sample)

    def widen(self, expected: frozenset[str], now: float) -> None:
        """Start a bid window for all bidders. The sample's bids stay valid."""
        self.is_sampling = False
        self._awaited = set(expected - self.answered)
        self._latest_close_s = (now + self._ends_s) / 2
        self._closes_s = min(now + self.window_s, self._latest_close_s)
        self.incomplete_until_s = now + DISCOVERY_S

    def skip(self, bidder: str, now: float) -> list[Effect]:
        """Stop waiting for a bidder that has stopped."""
        if self.phase != "bidding" or bidder not in self._awaited:
            return []
        self._awaited.remove(bidder)
        return [] if self._awaited else self._close(now)

    def _ranking(self) -> tuple[list[Candidate], Mapping[str, AgentBusError]]:
        # The bids for a burst do not reflect its earlier awards, so those awards decide between equal bids.
        self._bids = dict(sorted(self._bids.items(), key=lambda each: self.working.get(each[0], 0)))
        candidates, errors = super()._ranking()
        if self.is_sampling:
            competing = sum(bidder not in self._ranked_last for bidder, _, _ in candidates)
            if competing < self._rule.winners + self._rule.second_price:
                return [], errors
            self.is_sampling = False
        return candidates, errors

    def _too_few(self, count: int, now: float) -> list[Effect]:
        return [CallAgain(keep_answers=True)] if self.is_sampling else super()._too_few(count, now)

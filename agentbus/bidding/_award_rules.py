"""Award rules: the winner of a job, and its price. Pure.

A rule ranks the bids. The first bidder gets the job, and the next one replaces it if it fails. Of equal bids, the
earlier one wins. No rule prevents bidders from agreeing on their bids: under `second_price`, two of them can raise the
price to the job's value.

Sources: W. Vickrey, "Counterspeculation, Auctions, and Competitive Sealed Tenders", Journal of Finance 16 (1961).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import isfinite
from typing import NamedTuple

from .._validation import number, shown, whole
from ..errors import ENDING, ConfigurationError, InvalidBid, said


class Bid(NamedTuple):
    """A bid for a job.

    Attributes:
        bidder: the agent's name.
        bid: the amount that it asks for, in the unit of the agents' costs; at least 0.
        weight: the weight of its policy, 0 to 1.
    """

    bidder: str
    bid: float
    weight: float = 1.0


class Ranked(NamedTuple):
    """A bid with its price.

    Attributes:
        price: the price by the award rule.
    """

    bid: Bid
    price: float

    @property
    def payment(self) -> float:
        """The winner's payment: its bid, and the share `weight` of the difference between price and bid."""
        _, bid, weight = self.bid
        return self.price if weight == 1 else bid + weight * (self.price - bid)


@dataclass(frozen=True, slots=True, kw_only=True)
class AwardRule:
    """Chooses the winner of a job. Made by `lowest_bid`, `second_price`, `best` and `lowest_bids`.

    Attributes:
        score: returns the score of a bid; the highest wins.
        second_price: the price is the next bid, not the winner's own.
        winners: the number of winners; all of them do the job.
    """

    score: Callable[[Bid], float]
    second_price: bool = False
    winners: int = 1

    def rank(self, bids: Sequence[Bid], value: float | None) -> tuple[list[Ranked], Mapping[str, InvalidBid]]:
        """The bids, the best first, and those that can't be ranked.

        Args:
            bids: in the order they came.
            value: the most that the buyer pays, if it has said.
        """
        scored: list[tuple[float, int, Bid]] = []
        unranked: dict[str, InvalidBid] = {}
        for place, bid in enumerate(bids):
            try:
                score = self.score(bid)
                if type(score) is not float:
                    score = number("score", score)
                if not isfinite(score):
                    raise ValueError(f"it is {score!r}")
                scored.append((-score, place, bid))
            except ENDING:
                raise
            except BaseException as error:  # the score is the application's
                text = f"the award rule's score of {bid.bidder!r} is no number: {type(error).__name__}: {said(error)}"
                unranked[bid.bidder] = InvalidBid(text)
        scored.sort()
        if not self.second_price:
            return [Ranked(bid, bid.bid) for _, _, bid in scored], unranked
        prices = [bid.bid for _, _, bid in scored[1:]]
        if scored:
            prices.append(scored[-1][2].bid if value is None else value)
        return [Ranked(bid, price) for (_, _, bid), price in zip(scored, prices, strict=True)], unranked


def _cheapness(bid: Bid) -> float:
    return -bid.bid


_LOWEST_BID = AwardRule(score=_cheapness)


def lowest_bid() -> AwardRule:
    """The lowest bid wins, at its own price."""
    return _LOWEST_BID


def second_price() -> AwardRule:
    """The lowest bid wins, at the price of the next one. Without a next one the price is the job's value, or else the
    bid (Vickrey)."""
    return AwardRule(score=_cheapness, second_price=True)


def best(score: Callable[[Bid], float]) -> AwardRule:
    """The bid with the highest score wins, at its own price. `score` may consider how the buyer knows the bidder."""
    return AwardRule(score=score)


def lowest_bids(count: int) -> AwardRule:
    """The `count` lowest bids win, each at its own price. All of these agents do the job."""
    winners = whole(count)
    if winners is None or winners < 1:
        raise ConfigurationError(f"lowest_bids({shown(count)}): use a whole number from 1")
    return AwardRule(score=_cheapness, winners=winners)


every = lowest_bids
"""Its first name, which `agentbus.every` has, too."""

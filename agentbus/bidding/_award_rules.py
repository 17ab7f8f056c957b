"""Award rules, which choose the winner of a job and its price.

A rule ranks the bids. The first bidder gets the job, and the next bidder replaces it if it fails. The earlier of two
equal bids wins. No rule prevents collusion: under `second_price`, two bidders can raise the price to the job's value.

Source: W. Vickrey, "Counterspeculation, Auctions, and Competitive Sealed Tenders", Journal of Finance 16 (1961).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from math import isfinite
from typing import NamedTuple, Protocol, cast

from .._support._validation import number, shown, whole
from ..errors import ENDING, ConfigurationError, InvalidBid, error_text


class _FromFields(Protocol):
    def __call__[T](self, kind: type[T], fields: tuple[object, ...], /) -> T: ...


from_fields = cast("_FromFields", tuple.__new__)  # pyright: ignore[reportUnknownMemberType]
"""``from_fields(Bid, (bidder, bid, weight))`` creates a named tuple without calling its constructor. The constructor
is written in Python and takes three times as long, which matters because each bid for a job needs seven named tuples.
"""


class Bid(NamedTuple):
    """A bid for a job.

    Attributes:
        bidder: The name of the agent.
        bid: The amount that the agent asks for, in the unit of the agents' costs. It is at least 0.
        weight: How competitively the agent bids, from 0 (cooperative) to 1 (competitive).
    """

    bidder: str
    bid: float
    weight: float = 1.0


class Ranked(NamedTuple):
    """A bid with its price.

    Attributes:
        price: The price that the award rule sets.
    """

    bid: Bid
    price: float

    @property
    def payment(self) -> float:
        """The winner's payment, which is its bid plus the fraction `weight` of the difference between price and bid."""
        _, bid, weight = self.bid
        return self.price if weight == 1 else bid + weight * (self.price - bid)


@dataclass(frozen=True, slots=True, kw_only=True)
class AwardRule:
    """Chooses the winner of a job. Create a rule with `lowest_bid`, `second_price`, `best` or `lowest_bids`.

    Attributes:
        score: Returns the score of a bid. The highest score wins.
        second_price: Whether the price is the next bid instead of the winner's own bid.
        winners: The number of winners, all of which do the job.
    """

    score: Callable[[Bid], float]
    second_price: bool = False
    winners: int = 1

    def rank(self, bids: Sequence[Bid], value: float | None) -> tuple[list[Ranked], Mapping[str, InvalidBid]]:
        """Return the ranked bids, best first, and an error for each bid that could not be scored.

        Args:
            bids: The bids in order of arrival.
            value: The maximum that the buyer pays, or None for no limit.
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
            except BaseException as error:  # `score` is application code
                text = (
                    f"the award rule's score of {bid.bidder!r} is not a valid number: {type(error).__name__}: "
                    f"{error_text(error)}"
                )
                unranked[bid.bidder] = InvalidBid(text)
        scored.sort()
        if not self.second_price:
            return [from_fields(Ranked, (bid, bid.bid)) for _, _, bid in scored], unranked
        prices = [bid.bid for _, _, bid in scored[1:]]
        if scored:
            prices.append(scored[-1][2].bid if value is None else value)
        return [Ranked(bid, price) for (_, _, bid), price in zip(scored, prices, strict=True)], unranked


def _cheapness(bid: Bid) -> float:
    return -bid.bid


_LOWEST_BID = AwardRule(score=_cheapness)


def ranks_by_price(rule: AwardRule) -> bool:
    """Return whether a rule prefers the lowest bids, regardless of who made them."""
    return type(rule) is AwardRule and rule.score is _cheapness


def lowest_bid() -> AwardRule:
    """Award the job to the lowest bid, and pay that bid."""
    return _LOWEST_BID


def second_price() -> AwardRule:
    """Award the job to the lowest bid, and pay the second-lowest bid (a Vickrey auction).

    With only one bid, the price is the job's `value`, or else the bid itself.

    A competitive or hybrid agent takes over a waiting job only if its bid is no higher than any other bid, or if the
    job would be late. The agent could otherwise earn more by overbidding.
    """
    return AwardRule(score=_cheapness, second_price=True)


def best(score: Callable[[Bid], float]) -> AwardRule:
    """Award the job to the bid with the highest score, and pay that bid.

    `score` returns a number for a `Bid`, for example from the bidder's reputation.
    """
    return AwardRule(score=score)


def lowest_bids(count: int) -> AwardRule:
    """Award the job to the `count` lowest bidders. Each winner does the job, and is paid its own bid.

    A winner and its replacement have the same idempotency key, and count as one result.
    """
    winners = whole(count)
    if winners is None or winners < 1:
        raise ConfigurationError(f"lowest_bids({shown(count)}): use a whole number from 1")
    return AwardRule(score=_cheapness, winners=winners)

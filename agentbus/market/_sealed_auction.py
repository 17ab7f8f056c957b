"""Sealed-bid auctions: each bidder bids once, without seeing other bids; first or second price. Pure.

Invariants: one bid for each bidder; nothing changes after the outcome; of equal bids the earlier wins. The auctioneer
sees the bids at once. If the bidders do not trust it, use `CommitReveal`.

Source: W. Vickrey, Counterspeculation, auctions, and competitive sealed tenders, Journal of Finance 16, 1961.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import isfinite

from .._support._validation import chosen, names, number
from ..errors import ConfigurationError
from ._model import (
    MAX_BIDDERS,
    Accepted,
    AuctionEffect,
    AuctionEvent,
    Bid,
    Decline,
    Outcome,
    Pricing,
    Reason,
    Refusal,
    Side,
    Tick,
    checked,
    wrong_amount,
)


class SealedAuction:
    """An auction of one lot with one sealed bid per bidder.

    A second bid is refused. The auctioneer sees each bid, and could move a second price by inventing one, which
    `CommitReveal` prevents. Two bidders can also move a second price by agreeing that one of them will not bid.

    Args:
        closes_s: The end of bidding. A bid at exactly that time is too late.
        side: Whether the highest or the lowest bid wins.
        pricing: Whether the price is the winner's own bid (`Pricing.FIRST`) or the second-best bid (`Pricing.SECOND`).
        reserve: The worst bid that can win. `Side.LOWEST` with `Pricing.SECOND` requires it, because it is a sole
            bidder's price.
        invited: The only agents that may bid, by default any. The auction closes when all have bid or declined.
        max_bidders: The maximum number of bidders. Further bidders are refused.
    """

    def __init__(
        self,
        *,
        closes_s: float,
        side: Side = Side.HIGHEST,
        pricing: Pricing = Pricing.FIRST,
        reserve: int | None = None,
        invited: Collection[str] | None = None,
        max_bidders: int = MAX_BIDDERS,
    ) -> None:
        side, pricing = chosen(Side, side, "side"), chosen(Pricing, pricing, "pricing")
        reserve = check_terms(side, pricing, reserve, closes_s=closes_s)
        self.side = side
        self.pricing = pricing
        self.reserve = reserve
        self.closes_s = closes_s
        self.max_bidders = max_bidders
        self.outcome: Outcome | None = None
        self._bids: dict[str, int] = {}
        self._invited = None if invited is None else frozenset(names(invited))
        self._awaited = set(self._invited or ())

    def handle(self, event: AuctionEvent, now: float) -> list[AuctionEffect]:
        """Handles an event, and returns the effects."""
        effects: list[AuctionEffect] = []
        if now >= self.closes_s:
            self._close(effects)
        match event:
            case Bid():
                effects.append(self._bid(event))
            case Decline():
                self._awaited.discard(event.bidder)
            case Tick():
                pass
            case _:
                effects.append(misplaced(event, "Bid and Decline"))
        if self._invited is not None and not self._awaited:
            self._close(effects)
        return effects

    def next_deadline(self) -> float | None:
        """Return when to pass a `Tick` to `handle`, or None if none is needed."""
        return self.closes_s if self.outcome is None else None

    def _bid(self, bid: Bid) -> AuctionEffect:
        who = bid.bidder
        if self.outcome is not None:
            return Refusal(party=who, reason=Reason.TOO_LATE, text="the auction is closed")
        if self._invited is not None and who not in self._invited:
            return Refusal(party=who, reason=Reason.NOT_INVITED, text=f"{who!r} is not among the bidders")
        wrong = wrong_amount(who, bid.amount)
        if wrong is not None:
            return wrong
        if who in self._bids:
            return Refusal(party=who, reason=Reason.TWICE, text="one bid for each bidder; the first one counts")
        if len(self._bids) >= self.max_bidders:
            return Refusal(party=who, reason=Reason.FULL, text=f"{self.max_bidders} have bid already")
        self._bids[who] = bid.amount
        self._awaited.discard(who)
        return Accepted(bidder=who, amount=bid.amount)

    def _close(self, effects: list[AuctionEffect]) -> None:
        if self.outcome is None:
            self.outcome = settle(self._bids, self.side, self.pricing, self.reserve)
            effects.append(self.outcome)


def first_price(
    *,
    closes_s: float,
    side: Side = Side.HIGHEST,
    reserve: int | None = None,
    invited: Collection[str] | None = None,
    max_bidders: int = MAX_BIDDERS,
) -> SealedAuction:
    """A sealed-bid auction whose winner pays its own bid.

    To make a profit, bidders offer less than the lot is worth to them.
    """
    return SealedAuction(
        closes_s=closes_s,
        side=side,
        pricing=Pricing.FIRST,
        reserve=reserve,
        invited=invited,
        max_bidders=max_bidders,
    )


def vickrey(
    *,
    closes_s: float,
    side: Side = Side.HIGHEST,
    reserve: int | None = None,
    invited: Collection[str] | None = None,
    max_bidders: int = MAX_BIDDERS,
) -> SealedAuction:
    """A sealed-bid auction whose winner pays the second-best bid. Bidding one's true value is optimal."""
    return SealedAuction(
        closes_s=closes_s,
        side=side,
        pricing=Pricing.SECOND,
        reserve=reserve,
        invited=invited,
        max_bidders=max_bidders,
    )


def settle(bids: Mapping[str, int], side: Side, pricing: Pricing, reserve: int | None) -> Outcome:
    """The outcome for sealed bids in the order of their arrival."""
    valid = [name for name, amount in bids.items() if reserve is None or side.reaches(amount, reserve)]
    if not valid:
        return Outcome(winner=None, price=None)
    order = sorted(valid, key=lambda name: side.sign * bids[name], reverse=True)  # the sort is stable
    price = bids[order[0]]
    if pricing is Pricing.SECOND:
        floor = reserve if reserve is not None else 0
        price = bids[order[1]] if len(order) > 1 else floor
    ranking = tuple(Bid(bidder=name, amount=bids[name]) for name in order)
    return Outcome(winner=order[0], price=price, ranking=ranking)


def check_terms(side: Side, pricing: Pricing, reserve: int | None, **times_s: float) -> int | None:
    """Checks the terms of an auction, and returns the reserve. Raises `ConfigurationError`."""
    if reserve is not None:
        reserve = checked("reserve", reserve)
    elif pricing is Pricing.SECOND and side is Side.LOWEST:
        raise ConfigurationError(
            "a second-price procurement without a reserve has no price for a lone bidder. Set reserve to the "
            "most you would pay"
        )
    times = [number(name, time_s) for name, time_s in times_s.items()]
    if not all(map(isfinite, times)) or times != sorted(times):
        deadlines_text = ", ".join(f"{name}={time_s}" for name, time_s in times_s.items())
        raise ConfigurationError(f"the deadlines {deadlines_text} are not finite times in order")
    return reserve


def misplaced(event: object, known: str) -> Refusal:
    """Refuse an event that this kind of auction does not accept. `known` names the accepted events."""
    party = getattr(event, "bidder", "") or getattr(event, "trader", "")
    text = f"this kind of auction does not accept {type(event).__name__}. It takes {known}"
    return Refusal(party=party, reason=Reason.WRONG_EVENT, text=text)

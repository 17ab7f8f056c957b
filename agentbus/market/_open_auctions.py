"""The English and the Dutch auction, in which bids are open. Pure.

**English auction.** Each bid must improve the standing bid by at least the increment, and a bidder cannot outbid
itself. The winner pays its own bid. The auction closes after `quiet_s` without a bid, so a last-moment bid has no
advantage, and at `closes_s` at the latest. With `Side.LOWEST` it is a reverse auction, in which bids go down.

**Dutch auction.** The price falls by one step per interval (in a procurement, it rises) until it reaches the reserve.
It stays there for one interval, and then the auction ends without a winner. The first bid that reaches the price wins,
and pays the current price even if it offered more. Intervals are counted instead of computed from the time, because a
deadline that is computed and compared in floats could fire twice.
"""

from __future__ import annotations

from math import inf, isfinite

from .._support._validation import chosen, number
from ..errors import ConfigurationError
from ._model import (
    MAX_BIDDERS,
    Asking,
    AuctionEffect,
    AuctionEvent,
    Bid,
    Outcome,
    Pricing,
    Reason,
    Refusal,
    Side,
    Standing,
    Tick,
    checked,
    wrong_amount,
)
from ._sealed_auction import check_terms, misplaced, settle

MAX_BEATS = 1_000_000


class DutchAuction:
    """An auction of one lot in which the price falls until a bidder accepts it.

    The first bid wins at the current price, so bidders with a low network latency have an advantage.

    Args:
        opening: The first price. It should be above all expected bids, or below them in a procurement, where the price
            rises.
        reserve: The last price. If nobody accepts it, there is no winner.
        step: The size of each price change in ticks.
        every_s: The time between price changes.
        side: Whether the auction is a sale (`Side.HIGHEST`) or a procurement (`Side.LOWEST`).
    """

    def __init__(
        self,
        *,
        opens_s: float,
        opening: int,
        reserve: int,
        step: int = 1,
        every_s: float = 1.0,
        side: Side = Side.HIGHEST,
    ) -> None:
        side = chosen(Side, side, "side")
        check_terms(side, Pricing.FIRST, None, opens_s=opens_s)
        reserve = checked("reserve", reserve)
        opening = checked("opening", opening)
        step = checked("step", step, least=1)
        if not isfinite(number("every_s", every_s)) or every_s <= 0:
            raise ConfigurationError(f"every_s={every_s} is invalid. Use seconds above 0")
        if not side.reaches(opening, reserve):
            raise ConfigurationError(
                f"the price cannot move from {opening} to a reserve of {reserve}. Swap the two values"
            )
        self.side = side
        self.opening = opening
        self.reserve = reserve
        self.step = step
        self.every_s = every_s
        self.opens_s = opens_s
        self.outcome: Outcome | None = None
        self._last = -(-abs(opening - reserve) // step)
        self._beat = -1
        if self._last > MAX_BEATS:
            raise ConfigurationError(
                f"the reserve is {self._last} steps away, but at most {MAX_BEATS} are allowed. Use a larger step"
            )

    @property
    def price(self) -> int:
        """The current price."""
        moved = self.opening - self.side.sign * self.step * max(self._beat, 0)
        return moved if self.side.reaches(moved, self.reserve) else self.reserve

    def handle(self, event: AuctionEvent, now: float) -> list[AuctionEffect]:
        """Handles an event, and returns the effects."""
        effects: list[AuctionEffect] = []
        self._advance(now, effects)
        match event:
            case Bid():
                effects.append(self._bid(event))
            case Tick():
                pass
            case _:
                effects.append(misplaced(event, "Bid"))
        return effects

    def next_deadline(self) -> float | None:
        """Return the time of the next price change, or None if the auction has ended."""
        return self._time(self._beat + 1) if self.outcome is None else None

    def _time(self, beat: int) -> float:
        return self.opens_s + beat * self.every_s

    def _advance(self, now: float, effects: list[AuctionEffect]) -> None:
        before = self._beat
        while self.outcome is None and now >= self._time(self._beat + 1):
            self._beat += 1
            if self._beat > self._last:
                self.outcome = Outcome(winner=None, price=None)
        if self.outcome is None and self._beat != before:
            effects.append(Asking(amount=self.price))
        elif self.outcome is not None and self._beat != before:
            effects.append(self.outcome)

    def _bid(self, bid: Bid) -> AuctionEffect:
        who = bid.bidder
        if self.outcome is not None:
            return Refusal(party=who, reason=Reason.TOO_LATE, text="the auction is closed")
        if self._beat < 0:
            return Refusal(party=who, reason=Reason.TOO_EARLY, text=f"the clock starts at {self.opens_s}")
        wrong = wrong_amount(who, bid.amount)
        if wrong is not None:
            return wrong
        if not self.side.reaches(bid.amount, self.price):
            return Refusal(party=who, reason=Reason.TOO_LITTLE, text=f"{bid.amount}: the clock shows {self.price}")
        self.outcome = Outcome(winner=who, price=self.price, ranking=(Bid(bidder=who, amount=bid.amount),))
        return self.outcome


class EnglishAuction:
    """An auction of one lot with open bids, each of which must improve on the previous bid.

    Args:
        closes_s: The latest closing time.
        quiet_s: If set, the auction also closes after this long without a valid bid.
        opening: The minimum first bid in ticks.
        increment: The minimum improvement on the best bid.
        reserve: The worst bid that can win, by default `opening`.
    """

    def __init__(
        self,
        *,
        opens_s: float,
        closes_s: float,
        opening: int,
        increment: int = 1,
        quiet_s: float | None = None,
        side: Side = Side.HIGHEST,
        reserve: int | None = None,
        max_bidders: int = MAX_BIDDERS,
    ) -> None:
        side = chosen(Side, side, "side")
        reserve = check_terms(side, Pricing.FIRST, reserve, opens_s=opens_s, closes_s=closes_s)
        opening = checked("opening", opening)
        increment = checked("increment", increment, least=1)
        if quiet_s is not None and not 0 < number("quiet_s", quiet_s) < inf:
            raise ConfigurationError(f"quiet_s={quiet_s} is invalid. Use seconds above 0, or None")
        self.side = side
        self.opening = opening
        self.increment = increment
        self.quiet_s = quiet_s
        self.latest_s = closes_s
        self.opens_s = opens_s
        self.closes_s = self._until(opens_s)
        self.reserve = reserve
        self.max_bidders = max_bidders
        self.standing: Bid | None = None
        self.outcome: Outcome | None = None
        self._best: dict[str, int] = {}

    @property
    def least(self) -> int:
        """The amount that the next bid must reach."""
        if self.standing is None:
            return self.opening
        return self.standing.amount + self.side.sign * self.increment

    def handle(self, event: AuctionEvent, now: float) -> list[AuctionEffect]:
        """Handles an event, and returns the effects."""
        effects: list[AuctionEffect] = []
        if now >= self.closes_s and self.outcome is None:
            self.outcome = settle(self._best, self.side, Pricing.FIRST, self.reserve)
            effects.append(self.outcome)
        match event:
            case Bid():
                effects.append(self._bid(event, now))
            case Tick():
                pass
            case _:
                effects.append(misplaced(event, "Bid"))
        return effects

    def next_deadline(self) -> float | None:
        """Return when to pass a `Tick` to `handle`, or None after the end.

        With `quiet_s`, each valid bid may postpone this time.
        """
        return self.closes_s if self.outcome is None else None

    def _bid(self, bid: Bid, now: float) -> AuctionEffect:
        who = bid.bidder
        if self.outcome is not None:
            return Refusal(party=who, reason=Reason.TOO_LATE, text="the auction is closed")
        if now < self.opens_s:
            return Refusal(party=who, reason=Reason.TOO_EARLY, text=f"it opens at {self.opens_s}")
        wrong = wrong_amount(who, bid.amount)
        if wrong is not None:
            return wrong
        if self.standing is not None and self.standing.bidder == who and self._meets_reserve(self.standing):
            return Refusal(party=who, reason=Reason.TWICE, text="the standing bid is your own")
        if not self.side.reaches(bid.amount, self.least):
            return Refusal(party=who, reason=Reason.TOO_LITTLE, text=f"{bid.amount}: the next bid is {self.least}")
        if who not in self._best and len(self._best) >= self.max_bidders:
            return Refusal(party=who, reason=Reason.FULL, text=f"the auction already has {self.max_bidders} bidders")
        self._best[who] = bid.amount
        self.standing = bid
        self.closes_s = self._until(now)
        return Standing(bidder=who, amount=bid.amount, least=self.least, closes_s=self.closes_s)

    def _meets_reserve(self, bid: Bid) -> bool:
        return self.reserve is None or self.side.reaches(bid.amount, self.reserve)

    def _until(self, now: float) -> float:
        return self.latest_s if self.quiet_s is None else min(self.latest_s, now + self.quiet_s)

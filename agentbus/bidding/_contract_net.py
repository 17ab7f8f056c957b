"""The contract net: call for proposals, bids, award, result. Pure: events in, effects out.

`Negotiation` is one job from its buyer's point of view. Bidding closes when all known bidders have answered, or at the
end of the window. The best bid wins. The next best bidder replaces a winner that fails, and works beside one that is
silent; the first result counts. The other bidders are rejected when the job is done, not before: until then they may
have to replace the winner, and a rejection is final.

Invariants: a bidder gets at most one of `Accept` and `Reject`; no more than `winners` work on the job at a time, unless
one was silent for too long; `Ended` comes once, and nothing after it. With n bidders a job takes at most n + 4 messages
(the call, n bids, the award, the result, one rejection for all), never more than the 2n + 2 of one rejection
to each, and at most two more for each winner that failed.

Source: FIPA Contract Net Interaction Protocol, SC00029H, its refuse, not-understood, failure and cancel branches
included. R. G. Smith, "The Contract Net Protocol", IEEE Transactions on Computers C-29 (1980).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, KeysView, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Literal, NamedTuple, SupportsFloat

from ..errors import AgentBusError, AllFailed, DeadlineExceeded, InvalidBid, NoBids, NoResponders, Refused
from ._award_rules import AwardRule, Bid, Ranked

PATIENCE = 0.5
"""The share of the time left that a winner has while another could replace it, unless the buyer says seconds."""
BIDDING = 0.5
"""The share of the deadline that bids may take at most, so that there is time for the job."""
LONGEST = 80
"""Characters of a wrong number that are told."""


class Terms(NamedTuple):
    """The terms of a call for proposals.

    Attributes:
        value: the most that the buyer pays; None: no limit was given.
        team: the team that the job is for; may be empty.
        second_price: whether the price depends on the other bids.
        again: whether a busy winner offers the job again.
    """

    value: float | None = None
    team: str = ""
    second_price: bool = False
    again: bool = False


# -- events ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Proposed:
    """A bid has come."""

    bid: Bid


@dataclass(frozen=True, slots=True)
class Declined:
    """An agent refuses, or has not understood the call."""

    bidder: str
    why: AgentBusError


@dataclass(frozen=True, slots=True)
class Nobody:
    """No agent bids for this type."""


@dataclass(frozen=True, slots=True)
class Performed:
    """A winner has done the job."""

    bidder: str


@dataclass(frozen=True, slots=True)
class Heard:
    """A winner has sent the buyer a message: it is at work."""

    bidder: str


@dataclass(frozen=True, slots=True)
class Fell:
    """A winner can't do the job, or can't be reached."""

    bidder: str
    why: AgentBusError


@dataclass(frozen=True, slots=True)
class Lost:
    """A winner is believed dead."""

    bidder: str


@dataclass(frozen=True, slots=True)
class Withdrawn:
    """The buyer wants the job no longer."""


@dataclass(frozen=True, slots=True)
class Tick:
    """`next_deadline` has come."""


Event = Proposed | Declined | Nobody | Performed | Heard | Fell | Lost | Withdrawn | Tick


# -- effects -----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Accept:
    """To tell the bidder to do the job, within `timeout_s`."""

    ranked: Ranked
    timeout_s: float


@dataclass(frozen=True, slots=True)
class Reject:
    """Send the price of the job to these bidders; None: it was not done."""

    bidders: tuple[str, ...]
    price: float | None


@dataclass(frozen=True, slots=True)
class Cancel:
    """To tell a winner that its work is not wanted any more."""

    bidder: str


@dataclass(frozen=True, slots=True)
class Ended:
    """The job is over.

    Attributes:
        error: the reason for a failure, or None.
        winners: the winners, the best bid first.
    """

    error: AgentBusError | None
    winners: tuple[Ranked, ...] = ()


Effect = Accept | Reject | Cancel | Ended


def invalid(what: str, number: object, most: float | None = None, whose: str = "") -> InvalidBid | None:
    """Checks that a number is finite, at least 0 and at most `most`. Returns the error, or None."""
    highest = inf if most is None else most
    if isinstance(number, float):  # as most are; to ask for the Protocol takes twenty times as long
        if 0 <= number <= highest and number != inf:
            return None
    elif isinstance(number, SupportsFloat):
        with suppress(
            ArithmeticError, ValueError, TypeError
        ):  # an int beyond all floats, or another type that only looks like a number
            if 0 <= float(number) <= highest and float(number) != inf:
                return None
    limit = "" if most is None else f" to {most:g}"
    if whose:
        what = f"{what} {whose!r}"
    try:
        told = repr(number)[:LONGEST]
    except Exception:  # Python writes no int of 4,301 digits, and the value may be anything
        told = f"an {type(number).__name__} that can't be written"
    return InvalidBid(f"{what} is {told}: it has to be a number from 0{limit}")


class Negotiation:
    """One job.

    Args:
        rule: the award rule.
        value: the most that the buyer pays.
        expected: names of the known bidders. Without any, bidding lasts for the whole window.
        now: seconds.
        window_s: the longest time for bids; half of `deadline_s` at most.
        deadline_s: the time for everything.
        patience_s: how long a winner may be silent before the next best gets the job, too; by default half of the time
            that is left.

    Attributes:
        phase: the present phase.
        answered: the agents that have answered.
        refusals: the reasons of agents without a valid bid, by name.
        failures: the errors of winners that failed, by name.
    """

    def __init__(
        self,
        rule: AwardRule,
        *,
        value: float | None,
        expected: Collection[str],
        now: float,
        window_s: float,
        deadline_s: float,
        patience_s: float | None = None,
    ) -> None:
        self.phase: Literal["bidding", "doing", "ended"] = "bidding"
        self.answered: set[str] = set()
        self.refusals: dict[str, AgentBusError] = {}
        self.failures: dict[str, AgentBusError] = {}
        self._rule = rule
        self._value = value
        self._awaited = set(expected)
        self._deadline_s = deadline_s
        self._ends_s = now + deadline_s
        self._window_s = min(window_s, deadline_s * BIDDING)
        self._closes_s = now + self._window_s
        self._patience_s = patience_s
        self._proposers: dict[str, None] = {}
        self._twice: set[str] = set()
        self._bids: list[Bid] = []
        self._next: deque[Ranked] = deque()
        self._rank: list[Ranked] = []
        self._accepted: dict[str, Ranked] = {}
        self._until: dict[str, float] = {}
        self._done: list[str] = []
        self._dead: dict[str, None] = {}

    @property
    def accepted(self) -> KeysView[str]:
        """All that have had the job."""
        return self._accepted.keys()

    @property
    def done(self) -> Sequence[str]:
        """The winners that have done it."""
        return self._done

    @property
    def doing(self) -> KeysView[str]:
        """The winners that work on the job."""
        return self._until.keys()

    def next_deadline(self) -> float | None:
        """When `Tick` is due, or None."""
        if self.phase == "bidding":
            return self._closes_s
        if self.phase == "doing":
            return min((self._ends_s, *self._until.values()))
        return None

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handles an event, and returns the effects."""
        if self.phase == "ended":
            return []
        match event:
            case Proposed():
                return self._proposed(event.bid, now)
            case Declined(bidder, why):
                return self._answers(bidder, why, now)
            case Performed(bidder):
                return self._performed(bidder)
            case Heard(bidder):
                if bidder in self._until and bidder not in self.failures:
                    self._until[bidder] = self._patient_until(now)
                return []
            case Fell(bidder, why):
                return self._fell(bidder, why, now) if bidder in self._until else []
            case Lost(bidder):
                if bidder not in self._until:
                    return []
                self._dead[bidder] = None
                return self._fell(bidder, NoResponders("it is believed dead"), now)
            case Tick():
                return self._tick(now)
            case Nobody():
                if self.phase == "bidding" and not self.answered:
                    return self._end(NoBids("nobody bids for this type: is an agent with a policy for it running?"))
                return []
            case Withdrawn():
                return self._end(Refused("the buyer has withdrawn the job"))

    # -- bidding ---------------------------------------------------------------------------------------------------

    def _proposed(self, bid: Bid, now: float) -> list[Effect]:
        bidder = bid.bidder
        if bidder in self.answered:
            self._twice.add(bidder)
            return []
        self._proposers[bidder] = None
        if self.phase == "doing":
            return self._answers(bidder, Refused("its bid came too late"), now)
        if wrong := (
            invalid("the bid of", bid.bid, self._value, bidder) or invalid("the weight of", bid.weight, 1.0, bidder)
        ):
            return self._answers(bidder, wrong, now)
        self._bids.append(bid)
        return self._heard(bidder, now)

    def _answers(self, bidder: str, why: AgentBusError, now: float) -> list[Effect]:
        if bidder in self.answered:
            return []
        self.refusals[bidder] = why
        return self._heard(bidder, now)

    def _heard(self, bidder: str, now: float) -> list[Effect]:
        self.answered.add(bidder)
        if self.phase == "bidding" and bidder in self._awaited:
            self._awaited.discard(bidder)
            if not self._awaited:
                return self._close(now)
        return []

    def _close(self, now: float) -> list[Effect]:
        ranked, unranked = self._rule.rank(self._bids, self._value)
        self.refusals.update(unranked)
        wanted = self._rule.winners
        if len(ranked) < wanted:
            few = f"{len(ranked)} bids of at least {wanted}" if ranked else "no bid"
            said = "; ".join(f"{name}: {why}" for name, why in list(self.refusals.items())[:3])
            nobody = "nobody else answered" if ranked else "nobody answered"
            nobody += f" within {self._window_s:g} s: bid_window_s= says how long bids may take"
            return self._end(NoBids(f"{few}: {said or nobody}", refusals=self.refusals))
        if now >= self._ends_s:  # the buyer stood still
            return self._late("it was still being bid for")
        self.phase = "doing"
        self._rank = ranked
        self._next.extend(ranked[wanted:])
        return [self._accept(winner, now) for winner in ranked[:wanted]]

    # -- doing -----------------------------------------------------------------------------------------------------

    def _accept(self, ranked: Ranked, now: float) -> Accept:
        self._accepted[ranked.bid.bidder] = ranked
        self._until[ranked.bid.bidder] = self._patient_until(now)
        return Accept(ranked, self._ends_s - now)

    def _patient_until(self, now: float) -> float:
        """When a winner that is silent from now on is replaced."""
        if not self._next:
            return self._ends_s
        patience_s = (self._ends_s - now) * PATIENCE if self._patience_s is None else self._patience_s
        return min(self._ends_s, now + patience_s)

    def _performed(self, bidder: str) -> list[Effect]:
        if bidder not in self._accepted or bidder in self._done:
            return []
        if bidder not in self._until and bidder not in self._dead:
            return []  # it has said that it failed
        self.failures.pop(bidder, None)
        self._until.pop(bidder, None)
        self._done.append(bidder)
        return self._end(None) if len(self._done) == self._rule.winners else []

    def _fell(self, bidder: str, why: AgentBusError, now: float) -> list[Effect]:
        del self._until[bidder]
        replaced = bidder in self.failures
        if bidder in self._twice and isinstance(why, Refused):
            why = Refused(f"{why}; two bids came from {bidder!r}: is there another agent with this name?")
        self.failures[bidder] = why
        if now >= self._ends_s:
            return self._late(f"{bidder!r} had the job, and failed")
        if self._next and not replaced:
            return [self._accept(self._next.popleft(), now)]
        if len(self._until) + len(self._done) >= self._rule.winners:
            return []
        said = "; ".join(f"{name}: {type(error).__name__}: {error}" for name, error in list(self.failures.items())[:3])
        many = f"each of {len(self.failures)} winners failed"
        if self._until or self._done:
            many = f"{len(self.failures)} of {len(self._accepted)} winners failed, and nobody is left to replace it"
        return self._end(AllFailed(f"{many}: {said}", failures=self.failures))

    # -- time ------------------------------------------------------------------------------------------------------

    def _tick(self, now: float) -> list[Effect]:
        if self.phase == "bidding":
            return self._close(now) if now >= self._closes_s else []
        if now >= self._ends_s:
            before = len(self.failures.keys() - self._until.keys())
            failed = f" ({before} failed before)" if before else ""
            return self._late(f"{', '.join(map(repr, self._until))} had the job{failed}")
        effects: list[Effect] = []
        for bidder in [name for name, until_s in self._until.items() if until_s <= now]:
            self._until[bidder] = self._ends_s  # it goes on, and may still be the first
            if self._next:
                self.failures[bidder] = DeadlineExceeded("it was silent for so long that another got the job, too")
                effects.append(self._accept(self._next.popleft(), now))
        return effects

    def _late(self, why: str) -> list[Effect]:
        return self._end(DeadlineExceeded(f"no result within {self._deadline_s:g} s: {why}"))

    def _end(self, error: AgentBusError | None) -> list[Effect]:
        self.phase = "ended"
        winners = tuple(entry for entry in self._rank if entry.bid.bidder in self._done) if error is None else ()
        effects: list[Effect] = []
        if not isinstance(error, DeadlineExceeded):  # then no message is needed: all agents have the same deadline
            price = max((winner.price for winner in winners), default=None)
            effects += [Cancel(bidder) for bidder in (*self._until, *self._dead) if bidder not in self._done]
            if lost := tuple(bidder for bidder in self._proposers if bidder not in self._accepted):
                effects.append(Reject(lost, price))
        self._until.clear()
        return [*effects, Ended(error, winners)]

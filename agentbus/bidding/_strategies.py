"""Bidding strategies, which turn an agent's cost into its price. No I/O.

`adaptive` plays a best response to the prices that it has observed. A lost job reveals the markup that would have
matched the winner. A won job only shows that the competitors asked for more, so it is a censored observation. The
Kaplan-Meier estimator combines both kinds into the probability of winning with each markup.

A plain best response has three problems, which the constants below address:

* Nothing is known about markups above those that were tried, so they always look profitable. A ceiling bounds them. It
  is low for an agent that rarely wins, whose bids therefore hold the winner's price down.
* The cheapest agent earns the most if it gambles, and often loses to a much dearer agent. Each job that is lost at a
  profitable price therefore counts as regret.
* All bids for a burst are made before the first outcome is known. Only a few of them may try a higher markup.

Rules that step the markup up after a win and down after a loss, such as zero-intelligence-plus, keep crossing the
competitor's price, and give many jobs to the dearer agent. ``bench.negotiation`` compares the two approaches.

Sources: E. Kaplan and P. Meier, "Nonparametric estimation from incomplete observations", JASA 53 (1958).
S. Gjerstad and J. Dickhaut, "Price formation in double auctions", Games and Economic Behavior 22 (1998).
R. Engelbrecht-Wiggans, "The effect of regret on optimal bidding in auctions", Management Science 35 (1989).
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from ._terms import Terms

REMEMBER = 64
"""The number of past bids that a policy stores. It is small so that a strategy follows a changing market."""

FIRST_MARKUP = 0.1
MIN_MARKUP = 0.01
TIE_BREAK = 1e-9
"""Is added to the minimum markup for each win, so that agents with equal costs take turns."""
RAISE = 1.05
"""The factor by which each stored outcome raises the ceiling. After `REMEMBER` wins, the markup is 227%."""
SHARE_EXPONENT = 1.25
"""The ceiling is multiplied by the share of jobs won, raised to this power."""
PRIOR_WINS = 0.1
"""Is added to the wins and to the jobs, so that the share is 1 at the start and never 0."""

UNDERCUT = 0.8
"""The fraction of a competitor's matching markup that the agent asks for. A dominant agent asks for less if it has
missed jobs at different prices, because it would otherwise lose a job at each step of a falling price."""

REGRET = 12.0
"""The weight of a missed profit for a dominant agent."""
DOMINANCE_EXPONENT = 6
"""An agent's dominance is the share of jobs that it could have won, raised to this power. It is near 1 only for an
agent that is almost always the cheapest, and for agents in a price war, which the regret shortens."""

PROBE_INTERVAL = 48
"""Among overlapping bids, one in this many may exceed the highest markup that has won."""


class Past(NamedTuple):
    """The outcome of one bid.

    Attributes:
        cost: the agent's cost, including its backlog.
        price: the price at which the job was awarded.
        second_price: as for `Terms`.
    """

    cost: float
    bid: float
    won: bool
    price: float
    second_price: bool = False


class BidHistory(deque[Past]):
    """The outcomes of an agent's last bids, with the circumstances of its next bid, which `PolicyState` sets.

    Attributes:
        may_probe: whether the next bid may try a markup that has not won yet.
        weight: the fraction of the strategy's markup that the next bid will contain.
    """

    may_probe = True
    weight = 1.0


class Strategy(Protocol):
    """A function that computes the bid for a weight of 1.

    It receives the cost, the terms of the call for proposals, and the outcomes of earlier bids, oldest first.
    """

    def __call__(self, cost: float, terms: Terms, history: Sequence[Past], /) -> float:
        """Returns the bid. It must not block. If it raises an exception, the agent refuses the job."""
        ...


def truthful(cost: float, terms: Terms, history: Sequence[Past], /) -> float:
    """Bids the true cost, which is optimal in a second-price auction (Vickrey 1961)."""
    return cost


def adaptive(cost: float, terms: Terms, history: Sequence[Past], /) -> float:
    """The default strategy. It bids the cost plus a markup that it learns from the prices of the last 64 jobs.

    The first markup is 10%. Later markups are chosen for their expected profit, so the cheapest agent asks a little
    less than its competitors, and an agent that never wins adds only 1%. An agent that has won 64 jobs in a row tries
    its highest price, which is 3.27 times its cost. Without a competitor, it stays at that price.

    The bid is capped at the job's value, but is never below the cost. In a second-price auction, it is the true cost.
    """
    if terms.second_price:
        return cost
    bid = cost * (1 + _markup(history))
    return bid if terms.value is None else min(bid, max(cost, terms.value))


def _markup(history: Sequence[Past]) -> float:
    """Returns the markup for the next bid, as a fraction of the cost."""
    jobs = 0
    winning: list[float] = []
    missed: list[float] = []
    for cost, bid, won, price, second_price in history:
        if second_price or cost <= 0:
            continue
        jobs += 1
        if won:
            winning.append(bid / cost - 1)
        elif cost < price <= bid:  # No markup would have won the other jobs.
            missed.append(price / cost - 1)

    share = (len(winning) + PRIOR_WINS) / (jobs + PRIOR_WINS)
    ceiling = FIRST_MARKUP * RAISE ** min(jobs, REMEMBER) * share**SHARE_EXPONENT
    if winning and isinstance(history, BidHistory) and not history.may_probe:
        ceiling = min(ceiling, max(winning) / history.weight)
    floor = MIN_MARKUP + TIE_BREAK * len(winning)
    if not missed:
        return max(floor, ceiling)
    dominance = ((len(winning) + len(missed)) / jobs) ** DOMINANCE_EXPONENT
    return max(floor, _best_response(sorted(winning), sorted(missed), ceiling, dominance))


def _best_response(winning: list[float], missed: list[float], ceiling: float, dominance: float) -> float:
    """Returns the markup with the highest expected profit minus regret.

    Args:
        winning: the markups that won, in ascending order.
        missed: for each job that a lower markup would have won, the markup that matches its price, in ascending order.
    """
    spread = sum([matching - missed[0] for matching in missed])
    undercut = UNDERCUT / (1 + dominance * spread)
    best_markup = 0.0
    best_utility = 0.0
    win_probability = 1.0
    regret = 0.0
    observations = len(winning) + len(missed)
    for lower_losses, matching in enumerate(missed):
        markup = undercut * matching
        if markup >= ceiling:
            break
        utility = markup * win_probability - regret
        if utility > best_utility:
            best_markup = markup
            best_utility = utility
        # A win with a lower markup does not show whether this markup would have won.
        at_risk = observations - lower_losses - bisect_right(winning, matching)
        loss_probability = win_probability / at_risk
        win_probability -= loss_probability
        regret += REGRET * dominance * loss_probability * matching
    return ceiling if ceiling * win_probability - regret > best_utility else best_markup

"""Award rules, which choose the winner of a job and its price."""

# ruff: noqa: F405
from .bidding._award_rules import *  # noqa: F403

__all__ = ["AwardRule", "Bid", "Ranked", "best", "lowest_bid", "lowest_bids", "second_price"]

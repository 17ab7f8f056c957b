"""Award rules, which choose the winner of a job and its price."""

from .bidding._award_rules import AwardRule, Bid, best, lowest_bid, lowest_bids, second_price

__all__ = ["AwardRule", "Bid", "best", "lowest_bid", "lowest_bids", "second_price"]

"""`agentbus.bidding._award_rules`, by its short path."""

from .bidding._award_rules import *  # noqa: F403

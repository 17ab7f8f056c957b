"""`agentbus.bidding._contract_net`, by its short path."""

from .bidding._contract_net import *  # noqa: F403

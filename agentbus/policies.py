"""`agentbus.agents._bidding_policies`, by its short path."""

from .agents._bidding_policies import *  # noqa: F403

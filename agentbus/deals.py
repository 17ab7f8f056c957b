"""`agentbus.bidding._job_results`, by its short path."""

from .bidding._job_results import *  # noqa: F403

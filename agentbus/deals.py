"""The result of a job, as its buyer sees it."""

from .bidding._awarded_jobs import Contract, Deal, Winner

__all__ = ["Contract", "Deal", "Winner"]

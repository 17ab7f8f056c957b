"""The result of a job, as its buyer sees it."""

# ruff: noqa: F405
from .bidding._awarded_jobs import *  # noqa: F403
from .bidding._awarded_jobs import Contract

__all__ = ["Contract", "Deal", "Winner"]

"""The result of a job, as its buyer sees it."""

# ruff: noqa: F405
from .bidding._contracts import Contract
from .bidding._job_results import *  # noqa: F403

__all__ = ["Contract", "Deal", "Winner"]

"""Bidding policies: cooperative, competitive and hybrid."""

# ruff: noqa: F405
from .agents._bidding_policies import *  # noqa: F403
from .bidding._strategies import truthful

__all__ = [
    "Decision",
    "Past",
    "Policy",
    "PolicyState",
    "Strategy",
    "adaptive",
    "competitive",
    "cooperative",
    "hybrid",
    "reluctance",
    "truthful",
]

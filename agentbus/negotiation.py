"""The contract net protocol as a state machine."""

# ruff: noqa: F405
from .bidding._contract_net import *  # noqa: F403

__all__ = [
    "Accept",
    "Cancel",
    "Declined",
    "Ended",
    "Lost",
    "Negotiation",
    "Nobody",
    "Performed",
    "Proposed",
    "Reject",
    "Terms",
    "Tick",
    "WinnerActive",
    "WinnerFailed",
    "Withdrawn",
    "invalid",
]

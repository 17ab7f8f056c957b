"""Bidding for jobs: award rules, the contract net protocol and the buyer. The bidder is in `agentbus.runtime`."""

from .._moved import released_name

__all__ = []


def __getattr__(name: str) -> object:
    return released_name(__name__, name)

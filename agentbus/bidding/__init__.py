"""Bidding for jobs: award rules, the contract net protocol and the buyer. The bidder is in `agentbus.runtime`."""

__all__ = []

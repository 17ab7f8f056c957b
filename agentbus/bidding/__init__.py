"""Bidding for jobs: award rules, the contract net protocol and the buyer. The bidder is in `agentbus.runtime`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if not TYPE_CHECKING:  # These names are from a released module of the same path.
    from .._lazy import lazy_exports

    __getattr__ = lazy_exports(__name__, {"agentbus.runtime._bidder": ("HELD", "OPEN", "Bidder", "Bidding", "OpenBid")})

__all__ = []

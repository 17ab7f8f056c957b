"""Jobs put out to tender: rules, messages, the buyer. The bidders are in `agentbus.runtime`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if not TYPE_CHECKING:
    from .._moved import served

    __getattr__ = served(__name__, "agentbus.runtime._bidder", "HELD", "OPEN", "Bidder", "Bidding", "OpenBid")

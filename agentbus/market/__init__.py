"""Auctions, an order book, assignments, task bundles, reputation, and an escrow ledger. Each auction is a state machine
without I/O. Its `handle` method takes an *event*, such as a bid. The method returns *effects*, such as the auction's
result, and your code acts on them. A *lot* is an item that is auctioned. Amounts of money are whole numbers of *ticks*,
the smallest unit of money (see `Ticks`).

The state machines need no clock, no random numbers and no network. `next_deadline` returns the time of the next `Tick`
event. Only `BundleAgent`, which moves no money, uses floats as amounts.

* One lot: `first_price`, `vickrey` and `CommitReveal` take sealed bids, and `EnglishAuction` and `DutchAuction` take
  open bids. Each is a sale or, with `Side.LOWEST`, a procurement.
* One good with many buyers and sellers: `DoubleAuction`, which uses an `OrderBook`.
* Many lots, one per bidder: `assign`, or `AssignmentAuctioneer` with `AssignmentBidder`.
* Many tasks for a team without an auctioneer: `BundleAgent`.
* Trust in agents: `Reputation`.
* Money: the agent `EscrowLedger` keeps accounts, and `EscrowClient` calls it. See `agentbus.market.escrow`.
* The whole process from a demand to its payment: `agentbus.market.agreements`.
"""

from __future__ import annotations

from ._agreement_codec import Value, decode, encode
from ._assignment_auction import Assigned, AssignmentAuctioneer, AssignmentBidder, Call, Offer, assign
from ._bundle_auction import Beliefs, BundleAgent, Claim, Tell
from ._bundle_simulation import Rounds
from ._commit_reveal import CommitReveal, commitment
from ._double_auction import Cancel, Cancelled, DoubleAuction, Order, OrderBook, OrderSide, Rests, Trade, Why
from ._model import (
    Accepted,
    Asking,
    Bid,
    Commit,
    Decline,
    Outcome,
    Pricing,
    Reason,
    Refusal,
    Reveal,
    RevealNow,
    Side,
    Standing,
    Tick,
    Ticks,
)
from ._open_auctions import DutchAuction, EnglishAuction
from ._reputation import Reputation, ReputationConfig, expected_gain
from ._sealed_auction import SealedAuction, first_price, vickrey
from .escrow import EscrowClient, EscrowConfig, EscrowLedger, audit

__all__ = [
    "Accepted",
    "Asking",
    "Assigned",
    "AssignmentAuctioneer",
    "AssignmentBidder",
    "Beliefs",
    "Bid",
    "BundleAgent",
    "Call",
    "Cancel",
    "Cancelled",
    "Claim",
    "Commit",
    "CommitReveal",
    "Decline",
    "DoubleAuction",
    "DutchAuction",
    "EnglishAuction",
    "EscrowClient",
    "EscrowConfig",
    "EscrowLedger",
    "Offer",
    "Order",
    "OrderBook",
    "OrderSide",
    "Outcome",
    "Pricing",
    "Reason",
    "Refusal",
    "Reputation",
    "ReputationConfig",
    "Rests",
    "Reveal",
    "RevealNow",
    "Rounds",
    "SealedAuction",
    "Side",
    "Standing",
    "Tell",
    "Tick",
    "Ticks",
    "Trade",
    "Value",
    "Why",
    "assign",
    "audit",
    "commitment",
    "decode",
    "encode",
    "expected_gain",
    "first_price",
    "vickrey",
]

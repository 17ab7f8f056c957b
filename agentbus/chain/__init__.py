"""Smart contracts on an EVM chain, which anchor an audit log and pay for hired services (extra ``chain``).

* `Chain` connects to a chain's JSON-RPC endpoint, signs transactions, and deploys the contracts.
* `Anchor` stores the root of an audit log in the contract ``anchor``.
* `ChainPayments` pays for tabs through the contract ``tabs``. `reclaim` takes back the coins of expired tabs.

The contracts are not audited.
"""

from __future__ import annotations

from ._anchor import Anchor
from ._client import Chain
from ._payment_channels import Reclaimed, reclaim
from ._payments import ChainPayments

__all__ = ["Chain", "Anchor", "ChainPayments", "reclaim", "Reclaimed"]

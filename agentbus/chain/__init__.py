"""Smart contracts on an Ethereum-compatible (EVM) blockchain. The contract ``anchor`` stores the root hash of an audit
log, so that a later rewrite of the log can be detected. The contract ``tabs`` pays for *tabs*, the running bills that
buyers open with `agentbus.hire.hire`. This package needs the extra ``chain``.

* `Chain` connects to a chain's JSON-RPC endpoint, signs transactions, and deploys the contracts.
* `Anchor` stores the root of an audit log in the contract ``anchor``.
* `ChainPayments` pays for tabs through the contract ``tabs``. `reclaim` takes back the coins of expired tabs.

The contracts are not audited.

Their Vyper sources, ABIs and bytecode are in the package's folder ``agentbus/chain/contracts``.

In a checkout of the repository, ``python -m tests.chain.compile`` compiles the contracts.
"""

from __future__ import annotations

from ._anchor import Anchor
from ._client import Chain
from ._payment_channels import Reclaimed, reclaim
from ._payments import ChainPayments

__all__ = ["Anchor", "Chain", "ChainPayments", "Reclaimed", "reclaim"]

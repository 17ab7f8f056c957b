"""An escrow ledger: accounts, holds and settlements in double entry, in a stream with one writer at a time.

* `EscrowLedger`: the agent that keeps accounts, on any number of nodes; `EscrowConfig`
* `EscrowClient`: opens accounts, pays and settles for an agent
* `Account`, `Held`, `HoldState`, `Receipt`, `Entry`: the values that it returns
* `audit`, `Auditor`, `Audit`: check the accounts from the stream alone
* `LedgerMachine`: makes the decisions; pure
"""

from __future__ import annotations

from ._audit import Audit, Auditor, audit
from ._client import EscrowClient
from ._machine import LedgerMachine
from ._model import (
    Account,
    Command,
    Dispute,
    Entry,
    EscrowConfig,
    Held,
    Hold,
    HoldState,
    Open,
    Receipt,
    Refund,
    Resolve,
    Settle,
    Transfer,
)
from ._service import EscrowLedger

__all__ = [
    "Account",
    "Audit",
    "Auditor",
    "Command",
    "Dispute",
    "Entry",
    "EscrowClient",
    "EscrowConfig",
    "EscrowLedger",
    "Held",
    "Hold",
    "HoldState",
    "LedgerMachine",
    "Open",
    "Receipt",
    "Refund",
    "Resolve",
    "Settle",
    "Transfer",
    "audit",
]

"""A double-entry escrow ledger with accounts, holds and settlements. A *hold* sets money aside from a payer's account
for a payee, and a *settlement* pays that money out. The ledger is stored in a stream on the broker. Several agents can
host it, but only one of them, the *writer*, changes it at a time.

* `EscrowLedger` is the agent that keeps the accounts, on any number of nodes. `EscrowConfig` has its settings.
* `EscrowClient` opens accounts, pays and settles for an agent.
* `Account`, `Held`, `HoldState`, `Receipt` and `Entry` are the values that the client returns.
* `EscrowReply` is the protobuf message with which the ledger answers a call. The audit log records it.
* `audit`, `Auditor` and `Audit` verify the accounts from the stream alone.
* `LedgerMachine` is the pure state machine that makes the writer's decisions.
"""

from __future__ import annotations

from ._audit import Audit, Auditor, audit
from ._client import EscrowClient
from ._codec import EscrowReply
from ._machine import LedgerMachine
from ._model import (
    Account,
    Collect,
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
    Reserve,
    Resolve,
    Settle,
    Transfer,
)
from ._service import EscrowLedger

__all__ = [
    "Account",
    "Audit",
    "Auditor",
    "Collect",
    "Command",
    "Dispute",
    "Entry",
    "EscrowClient",
    "EscrowConfig",
    "EscrowLedger",
    "EscrowReply",
    "Held",
    "Hold",
    "HoldState",
    "LedgerMachine",
    "Open",
    "Receipt",
    "Refund",
    "Reserve",
    "Resolve",
    "Settle",
    "Transfer",
    "audit",
]

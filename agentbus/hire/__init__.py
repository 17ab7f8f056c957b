"""Paid services: behaviors with a price, and computation that strangers run and check for one another. A *seller* is an
agent with a priced behavior. A *buyer* calls that behavior on a *tab*, which is a running bill with one seller. Prices
are whole numbers of *ticks*, the smallest unit of money.

* A seller marks an `@rpc` with `priced`. A buyer finds it with `listings`, and calls it on the `Tab` that `hire` opens.
* `EscrowPayments` pays on the escrow ledger. Implement `Payments` to pay in another way.
* `compute` divides a job among `Provider` agents, which run WebAssembly with `run_wasm` (extra ``wasm``).

`_priced` has the paid behaviors, `_tab` the tabs, and `_tab_hold` the holds that back them. For `_compute`, `_machine`
schedules a job, `_job_runner` runs it, and `_job_journal` stores it.
"""

from __future__ import annotations

from ._compute import Job, compute
from ._listings import listings
from ._model import Listing, Payee, Payment, TabTerms
from ._payments import EscrowPayments, Payments
from ._priced import priced
from ._provider import Provider
from ._sandbox import Outcome, run_wasm
from ._tab import Tab, TabAnswer, hire

__all__ = [
    "EscrowPayments",
    "Job",
    "Listing",
    "Outcome",
    "Payee",
    "Payment",
    "Payments",
    "Provider",
    "Tab",
    "TabAnswer",
    "TabTerms",
    "compute",
    "hire",
    "listings",
    "priced",
    "run_wasm",
]

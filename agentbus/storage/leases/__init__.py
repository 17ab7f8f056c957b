"""Leases with fencing tokens: one holder at a time, and a number by which writes of former holders can be refused.

* `Leases`, `Lease`: acquire, hold and release leases, on any store with compare-and-set
* `LeaseMachine`: makes the decisions; pure
* `Holder`, `LeaseRecord`, `LeaseConfig`
"""

from __future__ import annotations

from ._machine import LeaseMachine
from ._model import Holder, LeaseConfig, LeaseRecord
from ._service import Judge, Lease, Leases, LeaseStore

__all__ = ["Holder", "Judge", "Lease", "LeaseConfig", "LeaseMachine", "LeaseRecord", "LeaseStore", "Leases"]

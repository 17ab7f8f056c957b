"""Leases with fencing tokens. A lease has one holder at a time, and its token lets others refuse former holders.

* `Leases` and `Lease` acquire, hold and release leases in any store with compare-and-set.
* `LeaseMachine` is the pure state machine that makes the decisions.
* `Holder`, `LeaseRecord` and `LeaseConfig` are the values and settings.
"""

from __future__ import annotations

from ._machine import LeaseMachine
from ._model import Holder, LeaseConfig, LeaseRecord
from ._service import Judge, Lease, Leases, LeaseStore

__all__ = ["Holder", "Judge", "Lease", "LeaseConfig", "LeaseMachine", "LeaseRecord", "LeaseStore", "Leases"]

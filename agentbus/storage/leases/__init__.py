"""Leases with fencing tokens. A *lease* is a distributed lock that has one holder at a time. The holder must renew the
lease regularly. Otherwise the lease becomes *stale*, and another agent can take it over. Each new holder gets a higher
number, its *fencing token*. Other systems can check the token to reject late writes from a former holder.

* `Leases` and `Lease` acquire, hold and release leases in any store with compare-and-set.
* `LeaseMachine` is the pure state machine that makes the decisions.
* `Holder`, `LeaseRecord` and `LeaseConfig` are the values and settings.

How do singletons, data owners, clerks and coordinators hold a lease? See `_leader_election`.
"""

from __future__ import annotations

from ._machine import LeaseMachine
from ._model import Holder, LeaseConfig, LeaseRecord
from ._service import Judge, Lease, Leases, LeaseStore

__all__ = ["Holder", "Judge", "Lease", "LeaseConfig", "LeaseMachine", "LeaseRecord", "LeaseStore", "Leases"]

"""Replication: keep the number of copies that ``put(replicas=...)`` asked for, each in a different store.

`_machine` tracks which stores exist and what they keep, and decides when to create or release copies. `_replica_store`
keeps the copies in the local store, and `_service` connects both to the bus.
"""

from ._service import Replicas

__all__ = ["Replicas"]

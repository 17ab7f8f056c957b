"""Key-value stores, leases and checkpoints over the streams of any transport.

* `Bucket`: a store with compare-and-set, atomic commits and watches; `Store` is its interface
* `Entry`, `Put`, `Delete`, `Watch`: its entries, changes and notifications
* `CheckpointedAgent`, `Checkpointed`, `Checkpoints`, `Checkpoint`: saved states of agents
* `agentbus.storage.leases`: leases with fencing tokens
"""

from __future__ import annotations

from ._bucket import Bucket
from ._model import Delete, Entry, Put, Store
from ._watch import Watch
from .checkpoints import Checkpoint, Checkpointed, CheckpointedAgent, Checkpoints

__all__ = [
    "Bucket",
    "Checkpoint",
    "Checkpointed",
    "CheckpointedAgent",
    "Checkpoints",
    "Delete",
    "Entry",
    "Put",
    "Store",
    "Watch",
]

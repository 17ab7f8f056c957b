"""Key-value stores, leases and checkpoints, built on the streams of any transport.

* `Bucket` is a key-value store with compare-and-set, atomic commits and watches. `Store` is its interface.
* `Entry`, `Put`, `Delete` and `Watch` are its entries, changes and change notifications.
* `CheckpointedAgent`, `Checkpointed`, `Checkpoints` and `Checkpoint` save and restore the state of agents.
* `Timeline` and `TimelineEntry` say what happened to a durable turn or to a key of an entity.
* `agentbus.storage.leases` provides leases with fencing tokens.

What happens to a write that was not acknowledged? Every feature uses `_pending_write` for it.
"""

from __future__ import annotations

from ._change_watcher import Watch
from ._key_value_bucket import Bucket
from ._store_interface import Delete, Entry, Put, Store
from ._timelines._model import Timeline, TimelineEntry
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
    "Timeline",
    "TimelineEntry",
    "Watch",
]

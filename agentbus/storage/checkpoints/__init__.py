"""Checkpoints save the state of agents atomically, in chunks, with a version and a digest.

* `CheckpointedAgent` is an agent whose state is saved. It implements `snapshot` and `restore` (`Checkpointed`).
* `Checkpoints` and `Checkpoint` do the same for any state in any store.
"""

from __future__ import annotations

from ._checkpoint_store import Checkpoint, Checkpoints
from ._checkpointed_agent import Checkpointed, CheckpointedAgent

__all__ = ["Checkpoint", "Checkpointed", "CheckpointedAgent", "Checkpoints"]

"""Saved states of agents: stored in chunks, whole or not at all, with version and digest.

* `CheckpointedAgent`: an agent whose state is kept; it writes `snapshot` and `restore` (`Checkpointed`)
* `Checkpoints`, `Checkpoint`: the same for any state, on any store
"""

from __future__ import annotations

from ._checkpoint_store import Checkpoint, Checkpoints
from ._checkpointed_agent import Checkpointed, CheckpointedAgent

__all__ = ["Checkpoint", "Checkpointed", "CheckpointedAgent", "Checkpoints"]

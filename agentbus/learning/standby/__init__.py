"""Coordinator failover: one coordinator of a federation works at a time, and a standby continues from its last round.

`CoordinatorFailover` elects the coordinator and stores its rounds. `Saved` is the state that the next coordinator gets.
"""

from __future__ import annotations

from ._failover import CoordinatorFailover as CoordinatorFailover
from ._model import Saved as Saved

__all__ = []

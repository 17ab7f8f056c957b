"""Has one coordinator of a federation work at a time, and another one go on from its last round.

* `CoordinatorFailover`: the place of the coordinator, which one has at a time
* `Saved`: what a coordinator leaves to the next
"""

from __future__ import annotations

from ._failover import CoordinatorFailover
from ._model import Saved

__all__ = ["CoordinatorFailover", "Post", "Saved"]

Post = CoordinatorFailover
"""The name under which earlier releases export `CoordinatorFailover`."""

"""Has one coordinator of a federation work at a time, and another one go on from its last round.

* `Post`: the place of the coordinator, which one has at a time
* `Saved`: what a coordinator leaves to the next
"""

from __future__ import annotations

from ._failover import Post
from ._model import Saved

__all__ = ["Post", "Saved"]

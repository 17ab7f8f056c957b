"""The store: blocks on this machine's disk, shared by all processes of a user.

`segments` are the files with the blocks' bytes, `index` says where each block is, `trees` which content it belongs to.
`batches` and `writing` make durable what is added, `collecting` removes what nobody keeps. `_leases` says what
is in use, `_verification` and `_recovery` repair. `BlockStore` is all of it.
"""

from __future__ import annotations

from ._block_store import BlockStore, Usage
from ._removal import Removal
from ._trees import RECOVERED, Tree
from ._verification import Verification

__all__ = ["RECOVERED", "BlockStore", "Removal", "Tree", "Usage", "Verification"]

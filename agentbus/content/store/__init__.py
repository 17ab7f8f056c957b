"""The block store on the local disk, which all processes of a user share. `BlockStore` is its interface.

`_segments` holds the bytes of blocks in append-only files. `_index` records where each block is, and `_trees` records
which content it belongs to. `_writer` and `_write_batch` make additions durable. `_garbage_collection` and `_eviction`
free space, and `_leases` protects what is in use. `_verification` and `_recovery` repair a store.
"""

from __future__ import annotations

from ._block_store import BlockStore, Usage
from ._removal import Removal
from ._trees import RECOVERED, Tree
from ._verification import Verification

__all__ = ["RECOVERED", "BlockStore", "Removal", "Tree", "Usage", "Verification"]

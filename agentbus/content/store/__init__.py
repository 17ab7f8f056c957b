"""The block store on the local disk, which all processes of a user share. `BlockStore` is its interface.

`_segments` holds the bytes of blocks in append-only files. `_index` records where each block is, and `_tree_table`
records which content it belongs to. `_group_commit_writer` and `_write_batch` make additions durable.
`_garbage_collection` and `_eviction` free space, and `_process_leases` protects what is in use. `_integrity_check` and
`_index_recovery` repair a store.
"""

from __future__ import annotations

from ._block_store import BlockStore
from ._integrity_check import Verification
from ._tree_table import RECOVERED as RECOVERED
from ._tree_table import Tree

__all__ = ["BlockStore", "Tree", "Verification"]

"""Content-addressed storage for data of any size, with IPFS addresses and transfer between nodes.

Programs use `Content`, which is available as ``ctx.content`` and ``node.content``. All nodes of a user on one machine
share one store.

A node answers for its content from its start, so `runtime/_content_listener` loads this package on first use.

Where to look:

* Where is a block on the disk, and who may read it? See `store/_index` and `_node_backend`.
* Which bytes may be deleted after a crash or a lost index? See `store/_segments` and `store/_index_recovery`.
"""

from __future__ import annotations

from ..wire.v1.content_pb2 import Blob
from ._file_reader import Reader
from ._folder_listing import Entry
from ._public_api import Content
from .store import Verification

__all__ = ["Blob", "Content", "Entry", "Reader", "Verification"]

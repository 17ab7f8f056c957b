"""Content of any size, addressed by its bytes: IPFS addresses, one store for each user, transfer between nodes.

`service` is what users see: ``ctx.content`` and ``node.content``. `station` is a node's side of it. `store` keeps
blocks on the disk, `transfer` moves them between nodes. `files`, `folders` and `dag` say how files become blocks.
"""

from __future__ import annotations

from ..wire.v1.content_pb2 import Blob
from ._folder_listing import Entry
from ._reader import Reader
from ._service import Content
from .store import Verification

__all__ = ["Blob", "Content", "Entry", "Reader", "Verification"]

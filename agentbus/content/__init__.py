"""Content-addressed storage for data of any size, with IPFS addresses and transfer between nodes.

Programs use `Content`, which is available as ``ctx.content`` and ``node.content``. All nodes of a user on one machine
share one store.
"""

from __future__ import annotations

from ..wire.v1.content_pb2 import Blob
from ._file_reader import Reader
from ._folder_listing import Entry
from ._public_api import Content
from .store import Verification

__all__ = ["Blob", "Content", "Entry", "Reader", "Verification"]

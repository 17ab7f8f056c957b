"""Content of any size, addressed by its bytes: IPFS addresses, one store for each user, transfer between nodes.

`service` is what users see: ``ctx.content`` and ``node.content``. `station` is a node's side of it. `store` keeps
blocks on the disk, `transfer` moves them between nodes. `files`, `folders` and `dag` say how files become blocks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ..wire.v1.content_pb2 import Blob
    from ._folder_listing import Entry
    from ._reader import Reader
    from ._service import Content
    from .store import Verification

__all__ = ["Blob", "Content", "Entry", "Reader", "Verification"]

MODULES = {
    "Blob": "agentbus.wire.v1.content_pb2",
    "Content": "agentbus.content._service",
    "Entry": "agentbus.content._folder_listing",
    "Reader": "agentbus.content._reader",
    "Verification": "agentbus.content.store",
}

if not TYPE_CHECKING:  # a checker that saw this would believe that every name exists

    def __getattr__(name: str) -> Any:
        """Imports a name when it is first used: `cid` and others need none of them."""
        from importlib import import_module

        if name not in MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(MODULES[name]), name)

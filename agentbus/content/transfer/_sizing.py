"""Refuse a download that cannot fit, before it evicts anything.

The root's links state the size of the content. That size counts repeated blocks and blocks that the store keeps anyway,
so a new version of a pinned model may fit although its size does not. In that case the nodes are fetched, which are a
tiny part of the content, and the blocks that would need room are counted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from ...errors import ContentStoreFull
from .._cid import RAW, Cid
from .._dag import Link, links
from ..store import BlockStore

AT_ONCE = 64
"""Nodes that are fetched together."""


async def require_room(store: BlockStore, root: Cid, block: Callable[[Cid], Awaitable[bytes]]) -> None:
    """Raise `ContentStoreFull` unless the store can take the content below a node.

    Args:
        block: gets a node without evicting anything.
    """
    data = await block(root)
    size = len(data) + sum(link.size for link in links(root, data))
    if await asyncio.to_thread(store.can_take, size):
        return
    seen, nodes, needed, checked = {root}, [root], 0, 0
    while nodes:
        some, nodes = nodes[-AT_ONCE:], nodes[:-AT_ONCE]
        leaves: list[Link] = []
        for cid, data in zip(some, await asyncio.gather(*map(block, some)), strict=True):
            for link in links(cid, data):
                if link.cid not in seen:
                    seen.add(link.cid)
                    if link.cid.codec == RAW:
                        leaves.append(link)
                    else:
                        nodes.append(link.cid)
            leaves.append(Link("", len(data), cid))
        kept = await asyncio.to_thread(store.are_kept, [link.cid for link in leaves])
        needed += sum(link.size for link, is_kept in zip(leaves, kept, strict=True) if not is_kept)
        if needed > 2 * checked or not nodes:  # a check may visit every block of the store
            checked = needed
            if not await asyncio.to_thread(store.can_take, needed):
                raise ContentStoreFull(
                    f"{root} has {size:,} bytes, which do not fit into the content store {store.folder} (limit:"
                    f" {store.limit:,} bytes) or onto its disk. Nothing was evicted. Run `agentbus content unpin` for"
                    " what you no longer need, free disk space, or raise AGENTBUS_CONTENT_LIMIT"
                )

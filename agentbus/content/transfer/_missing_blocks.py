"""Find the blocks of some content that the store lacks, and check that they will fit."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from ...errors import ContentStoreFull
from .._cid import RAW, Cid, cid_of
from .._dag_pb import DagLink, links
from ..store import BlockStore, Tree
from ._model import Block

NODES_AT_ONCE = 64
"""Nodes that are fetched together."""


AT_ONCE = 256
"""Blocks that are looked up in the store together."""
SMALL = 1 << 16
"""Nodes and smaller blocks that are fetched on demand evict nothing, because the download may yet be refused."""


class CheckedBlock(NamedTuple):
    """The result of verifying a block. `below` holds its links, or is None if it does not match its address."""

    block: Block
    below: Sequence[DagLink] | None
    stored: bool = True


class MissingBlockWalk:
    """Visits the blocks of some content in file order, to find the missing ones. Its I/O runs in threads.

    Args:
        tree: The tree that the blocks are added to.
        number: The id of that tree.

    Attributes:
        done: The bytes of the blocks that are in the store.
        total: The total bytes according to the root's links, or 0 until the root has arrived.
        unsaved: The bytes written since the last commit started. The caller resets it when it commits.
        extra: The blocks that were stored on demand, without a visit.
    """

    def __init__(self, store: BlockStore, tree: Tree, number: int) -> None:
        assert tree.root is not None
        self._store = store
        self._tree = tree
        self._number = number
        self._root = tree.root
        self._left: list[tuple[Cid, int]] = [(tree.root, 0)]
        self._fetched: set[Cid] = set()
        self.extra: set[Cid] = set()
        self._trusting = store.is_all_for(tree)
        self.done = self.total = self.unsaved = 0

    @property
    def over(self) -> bool:
        """Whether all blocks were visited."""
        return not self._left

    def check(self, blocks: Sequence[Block]) -> list[CheckedBlock]:
        """Verify received blocks, and write the valid ones.

        Several threads may call this concurrently. Most of the time goes to SHA-256, which releases the GIL.

        Raises:
            ContentInvalid: A block matches its address, but is not a valid node.
            ContentStoreFull: The store has no room.
        """
        checked: list[CheckedBlock] = []
        for block in blocks:
            below: Sequence[DagLink] | None = None
            stored = False
            if cid_of(block.cid.codec, block.data) == block.cid:
                below, stored = links(block.cid, block.data), self._write(block)
            checked.append(CheckedBlock(block, below, stored))
        return checked

    def _write(self, block: Block) -> bool:
        if block.cid in self._fetched or (block.cid.codec == RAW and len(block.data) >= SMALL):
            self._store.write(self._number, block.cid, block.data)
            return True
        return self._store.write_if_room(self._number, block.cid, block.data)

    def take(self, checked: CheckedBlock) -> None:
        """Record a verified block. If the walk asked for the block, its children are visited next."""
        cid, size = checked.block.cid, len(checked.block.data)
        if checked.below is None:
            return
        if checked.stored:
            self.unsaved += size
        if cid in self._fetched:
            self._fetched.discard(cid)
            if checked.stored:
                self._there(cid, size, checked.below)
            else:
                self._left.append((cid, size))
        elif checked.stored:
            self.extra.add(cid)

    def look(self, room: int) -> list[tuple[Cid, int]]:
        """Visit blocks until about `room` missing blocks are found, and return those with their sizes (0 if unknown).

        Only `check` may be called concurrently.
        """
        missing: list[tuple[Cid, int]] = []
        while self._left and len(missing) < room:
            some = [self._left.pop() for _ in range(min(AT_ONCE, len(self._left), room))]
            there = self._store.has([cid for cid, _ in some])
            for (cid, size), has in zip(some, there, strict=True):
                if cid in self._fetched:
                    self.done += size
                elif not (has and self._keep(cid, size)):
                    self._fetched.add(cid)
                    missing.append((cid, size))
        return missing

    def _there(self, cid: Cid, size: int, below: Sequence[DagLink]) -> None:
        self.done += size
        if cid == self._root:
            self.total = size + sum(link.size for link in below)
        self._left.extend((link.cid, link.size if link.cid.codec == RAW else 0) for link in reversed(below))

    def _keep(self, cid: Cid, size: int) -> bool:
        """Adds a block of the store to the tree, if its readers may read it. Returns False if it has to be fetched."""
        trusted = self._trusting or cid in self.extra
        if not (trusted or any(map(self._may_share, self._store.holds(cid, self._tree.realm)))):
            return False
        below: Sequence[DagLink] = ()
        if cid.codec != RAW or not size:  # no link gives the size of a root
            data = self._store.get(cid)
            if data is None:
                return False
            below, size = links(cid, data), len(data)
        if not self._store.keep(self._number, [cid])[0]:
            return False
        self._there(cid, size, below)
        return True

    def _may_share(self, other: Tree) -> bool:
        """Return whether all readers of this tree may read the blocks of another tree.

        Without this check, an attacker who knows the address of a private block could link to it from their own
        content, have this node fetch that content, and then read the block.
        """
        mine = self._tree
        if other.realm != mine.realm:
            return False
        return not (other.readers or other.group) or (other.readers, other.group) == (mine.readers, mine.group)


async def require_room(store: BlockStore, root: Cid, block: Callable[[Cid], Awaitable[bytes]]) -> None:
    """Raise `ContentStoreFull` if a download cannot fit, before it evicts anything.

    The root's links state the size of the content. That size counts repeated blocks and blocks that the store keeps
    anyway, so a new version of a pinned model may fit although its size does not. In that case the nodes are fetched,
    which are a tiny part of the content, and the blocks that would need room are counted.

    Args:
        block: gets a node without evicting anything.
    """
    data = await block(root)
    size = len(data) + sum(link.size for link in links(root, data))
    if await asyncio.to_thread(store.can_take, size):
        return
    seen, nodes, needed, checked = {root}, [root], 0, 0
    while nodes:
        some, nodes = nodes[-NODES_AT_ONCE:], nodes[:-NODES_AT_ONCE]
        leaves: list[DagLink] = []
        for cid, data in zip(some, await asyncio.gather(*map(block, some)), strict=True):
            for link in links(cid, data):
                if link.cid not in seen:
                    seen.add(link.cid)
                    if link.cid.codec == RAW:
                        leaves.append(link)
                    else:
                        nodes.append(link.cid)
            leaves.append(DagLink("", len(data), cid))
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

"""Load blocks for a reader from the local store, and download the missing blocks from other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager

from .._concurrency._tasks import shielded, spawn
from .._lowlevel import Port
from ..errors import AgentBusError
from ._cid import RAW, Cid
from ._dag_pb import read_node
from ._encrypted_files import SealedWalk
from ._file_dag import FileWalk
from ._file_lock import download_turn
from ._group_key_handling import GroupKeyring, lock_of
from ._node_backend import ContentBackend
from .transfer import Fetch
from .transfer._downloader import Progress


class BlockLoader:
    """Loads the blocks of one item. Blocks are fetched on demand until `start_whole` or `whole` is called.

    Args:
        port: The port in whose name blocks are requested.
        root: The address of the content.
        progress: See `Exchange.fetch`.
    """

    def __init__(self, station: ContentBackend, port: Port, root: Cid, progress: Progress | None) -> None:
        self._station = station
        self._port = port
        self._realm = port.bus.subjects.realm
        self._root = root
        self._progress = progress
        self._fetch: Fetch | None = None
        self._whole = False
        self._prefetched: set[Cid] = set()
        self.keys = GroupKeyring(station.hosted)

    @property
    def is_fetching(self) -> bool:
        """Whether a download was started because the store lacked a block."""
        return self._fetch is not None

    def kept(self, cid: Cid) -> bytes | None:
        """Return a block if the store has it for this realm. This call blocks."""
        store = self._station.store()
        if not self._whole:  # If the root's tree is complete, all of its blocks belong to this realm.
            held = store.readable(cid, self._realm)
            self._whole = cid == self._root and any(tree.complete for tree in held)
            if not held:
                return None
        return store.get(cid)

    def _is_elsewhere(self, cid: Cid) -> bool:
        """Return whether the store has a block only for other realms. This call blocks."""
        store = self._station.store()
        if not store.has([cid])[0]:
            return False
        store.commit()  # The block may have arrived after the last commit.
        return not store.readable(cid, self._realm)

    def _is_complete(self) -> bool:
        """Return whether the store has the complete content. This call blocks."""
        store = self._station.store()
        return any(tree.complete and not store.is_damaged(tree) for tree in store.readable(self._root, self._realm))

    async def block(self, cid: Cid) -> bytes:
        """Return a block from the store or from another node."""
        block = await asyncio.to_thread(self.kept, cid)
        if block is not None:
            return block
        fetch = self._fetching()
        if not fetch.lazy and await asyncio.to_thread(self._is_elsewhere, cid):
            await fetch.done()  # A node of this realm must provide the block.
        return await fetch.block(cid)

    async def prefetch(self, blocks: Sequence[tuple[Cid, int]]) -> None:
        """Starts to fetch blocks that will be read soon. Each is given with its size, or with 0."""
        new = [block for block in blocks if block[0] not in self._prefetched]
        if new and self._fetching().lazy:
            self._prefetched.update(cid for cid, _ in new)
            self._fetching().prefetch(await asyncio.to_thread(self._lacking, new))

    def _lacking(self, blocks: Sequence[tuple[Cid, int]]) -> list[tuple[Cid, int]]:
        store = self._station.store()
        return [block for block in blocks if not store.readable(block[0], self._realm)]

    async def walk(self, file: Cid) -> FileWalk | SealedWalk:
        """Return a walk over a file, which may be encrypted for a group. Raises `Unauthorized`."""
        if file.codec == RAW:
            return FileWalk(file)
        node = read_node(file, await self.block(file))
        first = lock_of(node)
        if first is None:
            return FileWalk(file)
        return await asyncio.to_thread(self.keys.opened, file, node, await self.block(first))

    async def whole(self) -> None:
        """Wait until the store has the complete content. Processes that share the store download it only once."""
        if self._fetch is not None and not self._fetch.lazy:
            await self._fetch.done()
        elif not await asyncio.to_thread(self._is_complete):
            async with download_turn(self._station.folder, self._root, self._progress) as progress:
                await (await self._fetching_all(progress)).done()

    async def start_whole(self) -> None:
        """Start to fetch the complete content in the background."""
        await self._fetching_all(self._progress)

    def _fetching(self) -> Fetch:
        if self._fetch is None or self._fetch.failed:
            # A raw root is the complete content, so it is never fetched lazily.
            self._prefetched.clear()
            self._fetch = self._station.exchange.fetch(self._root, port=self._port, lazy=self._root.codec != RAW)
        return self._fetch

    async def _fetching_all(self, progress: Progress | None) -> Fetch:
        before = None if self._fetch is None or self._fetch.failed else self._fetch
        if before is not None and not before.lazy:
            return before
        await self.close()
        self._fetch = self._station.exchange.fetch(self._root, port=self._port, progress=progress)
        for inbox, provider in before.holders.items() if before is not None else ():
            self._fetch.found(inbox, provider)
        return self._fetch

    async def close(self) -> None:
        """Ends the download."""
        if self._fetch is not None:
            await self._fetch.close()

    aclose = close


@asynccontextmanager
async def leased(station: ContentBackend, root: Cid) -> AsyncGenerator[None]:
    """Protect content from garbage collection during the block."""
    leasing = spawn(asyncio.to_thread(lambda: station.store().lease(root)), "lease content", expected=AgentBusError)
    try:
        await shielded(leasing)
        yield
    finally:
        if leasing.done():
            _release(leasing)
        else:
            leasing.add_done_callback(_release)


def _release(leasing: asyncio.Future[Callable[[], None]]) -> None:
    if not leasing.cancelled() and leasing.exception() is None:
        leasing.result()()

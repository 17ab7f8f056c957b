"""Feed changes of the local store into the replication machine, and apply its decisions to the store."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from ..store import BlockStore
from ._local_inventory import LocalInventory
from ._machine import ReplicationMachine
from ._model import Changes, Item, ReplicaState
from ._replica_store import ReplicaStore

SLICE = 200
"""The number of items to process before yielding to the event loop."""


class StoreSync:
    """Runs the store operations of replication in threads, one at a time. Methods raise the errors of the store.

    Args:
        store: Opens the store.
        make: Creates the machine once the id of the store is known.

    Attributes:
        copies: The machine, or None before the first scan.
    """

    def __init__(
        self, store: Callable[[], BlockStore], realm: str, make: Callable[[LocalInventory], ReplicationMachine]
    ) -> None:
        self.copies: ReplicationMachine | None = None
        self._store = store
        self._realm = realm
        self._make = make
        self._shelf: ReplicaStore | None = None
        self._lock = asyncio.Lock()
        self._loop = asyncio.get_running_loop()

    @property
    def busy(self) -> bool:
        """Whether an operation is running."""
        return self._lock.locked()

    async def look(self, *, soon: bool = False) -> None:
        """Scan the store for changes. See `ReplicaStore.look`."""
        async with self._lock:
            if self._shelf is None:
                store = await asyncio.to_thread(self._store)
                self._shelf = ReplicaStore(store, self._realm, self._loop.time)
            changes = await asyncio.to_thread(self._shelf.look, soon=soon)
            if self.copies is None:
                self.copies = self._make(LocalInventory(self._shelf.store))
            if changes is not None:
                await self._take(changes, self.copies)

    async def _take(self, changes: Changes, copies: ReplicationMachine) -> None:
        copies.own.measure(changes.room, changes.unwanted)
        for key in changes.gone:
            copies.lose(key)
        for count, (item, kept) in enumerate(changes.now, 1):
            copies.keep(item, kept, self._loop.time())
            if not count % SLICE:
                await asyncio.sleep(0)

    async def keep(self, item: Item) -> None:
        """Store a replica that has arrived, or that has a new owner."""
        async with self._lock:
            if self._shelf is not None and self.copies is not None:
                kept = await asyncio.to_thread(self._shelf.keep, item)
                if kept is ReplicaState.COPY:
                    self.copies.keep(item, kept, self._loop.time())

    async def release(self, item: Item) -> None:
        """Release a replica, and scan the store again."""
        async with self._lock:
            if self._shelf is not None:
                await asyncio.to_thread(self._shelf.release, item)
        await self.look(soon=True)

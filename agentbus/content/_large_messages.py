"""Carry messages that exceed the broker's size limit through the content store.

The content of a message is not pinned, and expires after an hour. In a realm with identities, only the recipients of
the message may fetch it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress

from .._concurrency._tasks import cancel, shielded, spawn
from .._lowlevel import Port
from .._lowlevel.frames import LargeMessage
from .._lowlevel.storage import DurableStreams
from ..errors import AgentBusError, ContentInvalid, ContentNotFound, NotConnected
from ._add import Addition, add
from ._cid import Cid
from ._file_dag import FileWalk
from ._large_durable_events import DurablePayloadStore
from ._node_backend import ContentBackend
from .store import BlockStore, Tree
from .transfer._codec import ProviderRecord

KEPT_S = 3600.0
"""Seconds for which a message's content is kept."""
QUIET_S = 0.5
"""After sending large messages, a stopping node waits until no request has arrived for this many seconds. Otherwise a
program that publishes and exits would leave a reference that nobody can resolve.
"""


class LargeMessageStore:
    """The `Carrier` of a node, which stores outgoing large payloads and fetches incoming ones.

    Args:
        station: Returns the node's content backend, and opens it if necessary.
        streams: The realm's streams, which hold the payloads of durable events.
    """

    def __init__(self, port: Port, station: Callable[[], ContentBackend], streams: DurableStreams) -> None:
        self._port = port
        self._bus = port.bus
        self._station = station
        self._kept = DurablePayloadStore(self._bus, streams)
        self._fetches: dict[tuple[bytes, int], _SharedFetch] = {}
        self._added_s = self._kept_s = float("-inf")
        self._tidying: asyncio.Task[None] | None = None

    def _readers(self, subject: str) -> tuple[str, ...]:
        """Return the agent or node that may read a message on this subject. An empty result means all members."""
        if self._bus.guard is None:
            return ()
        _, kind, name, *_ = subject.split(".")
        if kind == "entity":  # a request that one copy of an entity forwards to another
            return (name.removeprefix("entity-"),)
        return (name,) if kind in ("to", "in") else ()

    # -- sending ---------------------------------------------------------------------------------------------------

    async def add(self, kind: str, payload: bytes, subject: str) -> LargeMessage:
        """Adds the bytes of a message to the store. Raises `ContentStoreFull`, `ContentFailed`."""
        station = self._station()
        store, root = await asyncio.to_thread(self._add, station, kind, payload, self._readers(subject))
        self._added_s = self._bus.loop.time()
        self._expires()
        return LargeMessage(root=root.to_bytes(), size=len(payload), type=kind, holder=self._bus.inbox, store=store.id)

    def _add(
        self, station: ContentBackend, kind: str, payload: bytes, readers: tuple[str, ...]
    ) -> tuple[BlockStore, Cid]:
        store, now_us = station.store(), time.time_ns() // 1000
        terms = Tree(
            realm=self._bus.subjects.realm,
            readers=readers,
            name=kind,
            added_us=now_us,
            expires_us=now_us + int(KEPT_S * 1e6),
        )
        return store, add(Addition(store, terms), payload, lambda _done, _total: None)

    def _expires(self) -> None:
        """Schedule the removal of a message's content that was just stored."""
        self._kept_s = self._bus.loop.time()
        if self._tidying is None:
            self._tidying = spawn(self._tidy_later(), f"{self._port.source}: tidy content")

    async def _tidy_later(self) -> None:
        began_s = float("-inf")
        while self._kept_s > began_s:
            began_s = self._bus.loop.time()
            await asyncio.sleep(KEPT_S + 1.0)
            await self.tidy()
        self._tidying = None

    async def tidy(self) -> None:
        """Removes content that has expired."""
        with suppress(AgentBusError):  # The next run tries again.
            store = await asyncio.to_thread(self._station().store)
            await asyncio.to_thread(self._tidy, store)

    def _tidy(self, store: BlockStore) -> None:
        """Remove expired messages, including partly downloaded ones."""
        now_us = time.time_ns() // 1000
        for tree in store.trees(realm=self._bus.subjects.realm):
            if not tree.complete and 0 < tree.expires_us <= now_us:  # No transfer takes this long.
                store.drop(tree.id)
        store.collect(room=0)

    def close(self) -> None:
        """Stop the cleanup. Other nodes that use the store remove expired content when they need room."""
        cancel(self._tidying)

    async def given(self, timeout_s: float) -> None:
        """Wait until recently added content no longer seems to be fetched, for at most `timeout_s` seconds."""
        time_s = self._bus.loop.time
        until_s = time_s() + timeout_s
        while self._added_s > float("-inf"):
            quiet_s = max(self._added_s, self._bus.own_inbox.last_received_s) + QUIET_S
            if time_s() >= min(quiet_s, until_s):
                return
            await asyncio.sleep(min(quiet_s, until_s) - time_s())

    async def keep(self, kind: str, payload: bytes, timeout_s: float, where: str = "", hops: int = 0) -> LargeMessage:
        """Stores the bytes of a durable event in the realm's stream of content: see `Carrier.keep`."""
        return await self._kept.add(kind, payload, timeout_s, where, hops)

    # -- receiving -------------------------------------------------------------------------------------------------

    async def fetch(self, reference: LargeMessage, subject: str) -> bytes:
        """Return the payload of a message from the local store, or else from the sender's node.

        Raises:
            ContentNotFound: The sender has stopped, or no longer has the payload.
            ContentInvalid: The payload does not match the size in the message.
            ContentStoreFull, ContentFailed, NotConnected, Closed: The download failed.
        """
        if not reference.holder:
            return await self._kept.fetch(reference)
        key = reference.root, reference.size  # The size is part of the key because each fetch checks it.
        shared = self._fetches.get(key)
        if shared is None:  # Several agents of this node may receive the same message.
            work = self._fetch(reference, self._readers(subject))
            name = f"{self._port.source}: fetch a {reference.type}"
            shared = self._fetches[key] = _SharedFetch(spawn(work, name, expected=Exception))
        shared.users += 1
        try:
            return await shielded(shared.task)
        finally:
            shared.users -= 1
            if not shared.users:
                self._fetches.pop(key, None)
                shared.task.cancel()

    async def _fetch(self, reference: LargeMessage, readers: tuple[str, ...]) -> bytes:
        root, _ = Cid.read(reference.root)
        station = self._station()
        store = await asyncio.to_thread(station.store)
        found = await asyncio.to_thread(self._read, store, root, reference.size, readers)
        if found is not None:
            return found
        fetch = station.exchange.fetch(root, port=self._port)
        try:
            await asyncio.sleep(0)  # A holder that is known from the start would get a longer time to come back.
            if self._bus.subjects.is_inbox(reference.holder):  # Otherwise the fetch queries for a holder.
                fetch.found(reference.holder, ProviderRecord(root, reference.store, readers))
            await fetch.done()
        except ContentNotFound, NotConnected:  # The sender or the broker is gone, so the message is lost.
            await fetch.close()
            await asyncio.to_thread(self._drop, store, root)
            raise
        finally:
            await fetch.close()
        found = await asyncio.to_thread(self._read, store, root, reference.size, readers)
        if found is None:
            raise ContentNotFound(
                f"a {reference.type} was removed from the content store before it was read. Send it again"
            )
        self._expires()
        return found

    def _drop(self, store: BlockStore, root: Cid) -> None:
        """Remove a partly downloaded message."""
        for tree in store.trees(root=root, realm=self._bus.subjects.realm):
            if tree.expires_us and not tree.complete:
                store.drop(tree.id)

    def _read(self, store: BlockStore, root: Cid, size: int, readers: tuple[str, ...]) -> bytes | None:
        """Return the payload if it is complete in the store. Otherwise start a tree for it, and return None."""
        realm = self._bus.subjects.realm
        trees = list(store.trees(root=root, realm=realm))
        if not any(tree.complete for tree in trees):
            if not trees:
                expires_us = time.time_ns() // 1000 + int(KEPT_S * 1e6)
                store.begin(Tree(root=root, realm=realm, readers=readers, expires_us=expires_us))
                store.commit()
            return None
        walk, parts, length = FileWalk(root), list[bytes](), 0
        while (wanted := walk.wanted) is not None:
            block = store.get(wanted)
            if block is None:
                return None
            parts.append(bytes(walk.take(block)))
            length += len(parts[-1])
            if walk.size != size or length > size:
                raise ContentInvalid(f"a message of {size} bytes was announced, but {root} has {walk.size} bytes")
        return b"".join(parts)


class _SharedFetch:
    """A download that several receivers wait for."""

    def __init__(self, task: asyncio.Task[bytes]) -> None:
        self.task = task
        self.users = 0

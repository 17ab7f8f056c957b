"""A node's store and its exchange with other nodes, opened at their first use."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path

from ..errors import Closed, ConfigurationError, ContentInvalid, SubjectError
from ..messaging.bus import Bus
from ..messaging.inbound import Inbound
from ..messaging.port import Port
from ..observability.loggers import get_logger
from ..subjects import check_name
from .expiry import living
from .groups import Hosted
from .replicas import Replicas
from .settings import content_folder, content_limit
from .store import BlockStore, Tree
from .transfer import Exchange
from .transfer.codec import MOST_READERS

ROLE = "role:"
"""What stands before a role among the readers of some content."""


class _Opened:
    """A store that several nodes of this process use."""

    def __init__(self, store: BlockStore) -> None:
        self.store = store
        self.users = 0


_stores: dict[Path, _Opened] = {}
_lock = threading.Lock()


def open_store(folder: Path) -> BlockStore:
    """The store in a folder, which all nodes of this process share. Close it by `leave_store`."""
    with _lock:
        opened = _stores.get(folder)
        if opened is None:
            opened = _stores[folder] = _Opened(BlockStore(folder, limit=content_limit(folder)))
        opened.users += 1
        return opened.store


def leave_store(folder: Path) -> None:
    """Closes a store of `open_store` when its last user leaves it."""
    with _lock:
        opened = _stores[folder]
        opened.users -= 1
        if opened.users:
            return
        del _stores[folder]
        opened.store.close()


def check_readers(readers: Iterable[str]) -> tuple[str, ...]:
    """The readers, each once. Raises `ConfigurationError` for one that is neither an agent's name nor a role."""
    found = tuple(dict.fromkeys(readers))
    for name in found:
        try:
            check_name(name.removeprefix(ROLE), "reader")
        except SubjectError as error:
            raise ConfigurationError(f"readers: {error}. A role is written {ROLE}operator") from None
    if len(found) > MOST_READERS:
        raise ConfigurationError(
            f"{len(found)} readers, {MOST_READERS} are allowed: name a role, or encrypt for a group"
        )
    return found


def may_read(inbound: Inbound, trees: Sequence[Tree]) -> bool:
    """Whether the sender of a message may read content that is in these trees."""
    opened = inbound.opened
    return any(
        not tree.readers
        or (
            opened is not None
            and any(
                opened.role == name.removeprefix(ROLE) if name.startswith(ROLE) else opened.speaks_as(name)
                for name in tree.readers
            )
        )
        for tree in trees
    )


class Station:
    """One node's.

    Args:
        bus, port: the node's.
        folder: of the store; None for the user's.
        hosted: the node's agents and identity, which may have keys of groups.
    """

    def __init__(self, bus: Bus, port: Port, folder: Path | None = None, hosted: Hosted = tuple[object]) -> None:
        self.bus = bus
        self.hosted = hosted
        self.log = get_logger("agentbus", realm=bus.subjects.realm, node=bus.node)
        self.folder = folder or content_folder()
        self._store: BlockStore | None = None
        self._closed = False
        self._guard = threading.Lock()  # of both
        self.exchange = Exchange(bus, port, self.store, allowed=self._may_fetch, blame=self._blame, used=self._used)
        self.exchange.open()
        self.replicas = Replicas(port, self.store, self.exchange, allowed=self._may_read, used=self._used)
        self.replicas.open()

    def store(self) -> BlockStore:
        """The store, opened at the first call. Blocks: call it in a thread. Raises `Closed`."""
        with self._guard:
            if self._closed:
                raise Closed("the node was stopped, and has left its content store")
            if self._store is None:
                self._store = open_store(self.folder)
            return self._store

    def _may_read(self, inbound: Inbound, trees: Sequence[Tree]) -> bool:
        # Who is not asked for a signature could have pieces sent to the inbox of somebody else.
        return (self.bus.guard is None or inbound.opened is not None) and may_read(inbound, trees)

    def _may_fetch(self, inbound: Inbound, trees: Sequence[Tree]) -> bool:
        return self._may_read(inbound, living(self.store(), trees))

    def _used(self) -> bool:
        return self._store is not None or self.folder.exists()

    def _blame(self, inbox: str, why: str) -> None:
        self.bus.refuse(inbox, ContentInvalid(f"{inbox} sent {why}"))

    async def close(self) -> None:
        """Ends all downloads, and leaves the store."""
        await self.replicas.end()
        await self.exchange.end()
        await asyncio.to_thread(self._leave)

    def _leave(self) -> None:
        with self._guard:
            self._closed = True
            if self._store is not None:
                self._store = None
                leave_store(self.folder)

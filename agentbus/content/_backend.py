"""A node's store and its exchange with other nodes, opened at their first use."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path

from .._subjects import check_name
from ..errors import Closed, ConfigurationError, ContentInvalid, SubjectError
from ..messaging._bus import Bus
from ..messaging._inbound_message import Inbound
from ..messaging._port import Port
from ..observability._loggers import get_logger
from ._access import living
from ._group_encryption import Hosted
from ._settings import content_folder, content_limit
from .replicas import Replicas
from .store import BlockStore, Tree
from .transfer import Exchange
from .transfer._codec import MOST_READERS

ROLE = "role:"
"""What stands before a role among the readers of some content."""


class _SharedStore:
    """A store that several nodes of this process use."""

    def __init__(self, store: BlockStore) -> None:
        self.store = store
        self.users = 0


_stores: dict[Path, _SharedStore] = {}
_lock = threading.Lock()
_warned: set[str] = set()


def _forget_stores() -> None:
    """A forked child opens stores of its own. The parent's objects hold the parent's tree ids and unfinished writes."""
    global _lock  # noqa: PLW0603 - a thread of the parent may have held it
    _lock = threading.Lock()
    _stores.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_stores)


def open_store(folder: Path) -> BlockStore:
    """The store in a folder, which all nodes of this process share. Close it by `leave_store`."""
    with _lock:
        opened = _stores.get(folder)
        if opened is None:
            opened = _stores[folder] = _SharedStore(BlockStore(folder, limit=content_limit(folder)))
            for warning in opened.store.warnings():
                if warning not in _warned:
                    _warned.add(warning)
                    get_logger("agentbus").warning(warning)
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


class ContentBackend:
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
        self._process = os.getpid()
        self._guard = threading.Lock()  # of both
        self.exchange = Exchange(bus, port, self.store, allowed=self._may_fetch, blame=self._blame, used=self._used)
        self.exchange.open()
        self.replicas = Replicas(port, self.store, self.exchange, allowed=self._may_read, used=self._used)
        self.replicas.open()

    def store(self) -> BlockStore:
        """The store, opened at the first call. Blocks: call it in a thread. Raises `Closed`."""
        if os.getpid() != self._process:
            raise Closed("this node belongs to the parent process. Start a new node in each forked process")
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
        if os.getpid() != self._process:
            return
        with self._guard:
            self._closed = True
            if self._store is not None:
                self._store = None
                leave_store(self.folder)

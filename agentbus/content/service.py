"""`node.content` and `ctx.content`: data of any size, named by its address."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO

from ..errors import Closed, ConfigurationError, ContentNotFound, DeadlineExceeded
from ..messaging.port import Port
from .adding import Addition, add, add_stream, name_of, pin
from .cid import Buffer, Cid, parse_path
from .getting import Getting
from .listing import Entry, entries, inner
from .own_thread import in_own_thread
from .reader import Reader
from .saving import save
from .stating import attester_of, origin_of
from .station import Station, check_readers
from .store import Tree
from .store._removal import roots_of

Progress = Callable[[int, int], None]
"""Called in the event loop with the bytes that are done, and with all of them; 0 as long as that is unknown."""


class Content:
    """Keeps data of any size, and gets it from other nodes. All nodes of a user on one machine share one store.

    Where an address is expected, ``CID/NAME/NAME`` names a file in a folder.

    Args:
        station: the node's.
        port: in whose name data is fetched.
    """

    __slots__ = ("_port", "_station")

    def __init__(self, station: Station, port: Port) -> None:
        self._station = station
        self._port = port

    # -- adding ----------------------------------------------------------------------------------------------------

    async def put(
        self,
        source: Path | Buffer | AsyncIterable[bytes] | IO[bytes],
        *,
        readers: Sequence[str] = (),
        group: str | None = None,
        public: bool = False,
        replicas: int = 1,
        made_from: Sequence[str] = (),
        progress: Progress | None = None,
    ) -> str:
        """Adds data and returns its address. It is kept until `unpin`.

        Args:
            source: the path of a file or folder, the bytes themselves, or a stream of them. Hidden files of a folder
                are left out.
            readers: the agents that may fetch it, and roles, as ``role:operator``; by default all members of the realm.
            group: encrypts it for the present members of a group, of which an agent of this node is one
                (`agentbus.security.sealing.GroupMember`). Names in a folder, and sizes, stay visible.
            public: whether ``agentbus content serve`` gives it to anybody.
            replicas: how many stores are to have it. `wait_for_replicas` waits for the copies.
            made_from: the addresses of its inputs. A statement of them, the program, this agent and the time goes with
                the content, signed by the node's identity: ``agentbus content why`` shows it.
            progress: see `Progress`.

        Raises:
            ContentNotFound: an input is named by a path that leads nowhere.
            ConfigurationError: the arguments do not fit one another, or no agent here belongs to the group.
            Unauthorized: the agent that belongs to the group has no key: see `GroupMember.seal`.
            ContentStoreFull: no room is left.
            ContentInvalid: an input is no address; or something in a folder is neither file, folder nor link.
            ContentFailed: a file changed while it was read.
            OSError: it can't be read.
        """
        if isinstance(source, str):
            raise ConfigurationError(f"put({source[:40]!r}): write Path(...) for a file, .encode() for the text itself")
        bus = self._port.bus
        names = check_readers((readers,) if isinstance(readers, str) else readers)
        if names and bus.guard is None:
            raise ConfigurationError(f"readers={names!r}: in a realm without identities anybody can use any name")
        if names and public:
            raise ConfigurationError(f"readers={names!r} and public=True: it is for these readers, or for anybody")
        inputs = [await self._own_address(cid) for cid in _addresses(made_from)]
        terms = Tree(
            realm=bus.subjects.realm,
            readers=names,
            group=group or "",
            public=public,
            pinned=True,
            replicas=replicas,
            name=name_of(source) if isinstance(source, Path) else "",
            added_us=bus.clock_us(),
        )
        state = partial(self._origin, inputs) if inputs else None
        store = await asyncio.to_thread(self._station.store)
        addition = await asyncio.to_thread(Addition, store, terms, self._station.hosted, state)
        told = self._told(progress)
        try:
            if isinstance(source, AsyncIterable):
                return str(await add_stream(addition, source, told))
            if isinstance(source, (Path, Buffer)):
                return str(await asyncio.to_thread(add, addition, source, told))
            return str(await in_own_thread(partial(add, addition, source, told), "agentbus: put a stream"))
        except asyncio.CancelledError:
            addition.stop()
            raise

    def _origin(self, inputs: Sequence[Cid], root: Cid) -> bytes:
        bus, agent = self._port.bus, self._port.source
        return origin_of(
            root,
            inputs,
            agent="" if agent == bus.node else agent,
            node=bus.node,
            realm=bus.subjects.realm,
            made_us=bus.clock_us(),
            attester=attester_of(bus.guard),
        )

    def _told(self, progress: Progress | None) -> Progress:
        """The same, for another thread."""
        if progress is None:
            return lambda _done, _total: None
        loop = self._port.bus.loop

        def tell(done: int, total: int) -> None:
            with suppress(RuntimeError):  # the loop has ended: nobody waits
                loop.call_soon_threadsafe(progress, done, total)

        return tell

    # -- reading ---------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def open(self, cid: str) -> AsyncGenerator[Reader]:
        """Reads a file from its beginning, while the rest of it is still on its way.

        Raises:
            ContentNotFound: no node that is there has it, or gives it to this agent.
            ContentInvalid: no address, or a folder.
            Unauthorized: it is encrypted for a group, and nobody on this node was a member when it was added.
        """
        async with self._getting(cid) as (got, root):
            yield Reader(await got.walk(root), got.kept, got.block)

    async def save(self, cid: str, path: Path, *, progress: Progress | None = None) -> None:
        """Writes a file or folder to a new path. A file that is there is replaced once the new one is whole.

        Raises:
            ContentNotFound, ContentInvalid, Unauthorized: as for `open`.
            ContentStoreFull: the store has no room for it.
            ContentFailed: the path is a folder with files in it, or its disk has no room.
            OSError: the path can't be written.
        """
        async with self._getting(cid, progress) as (got, root):
            keys = got.keys
            await got.walk(root)  # who can't decrypt a file need not fetch it
            await got.whole()
        get = partial(_there, self._station, root)
        stopped = threading.Event()

        def go_on(_: int) -> None:
            if stopped.is_set():
                raise Closed("nobody waits for the files any more: what was written of them is removed")

        try:
            await asyncio.to_thread(save, root, Path(path), get, go_on, partial(keys.walk, get=get))
        except asyncio.CancelledError:
            stopped.set()
            raise

    async def fetch(self, cid: str, *, progress: Progress | None = None) -> str:
        """Brings a file or folder into this store. The copy may be removed when room is needed.

        Returns:
            Its own address, which `cid` may also name by a path in a folder.

        Raises:
            ContentNotFound, ContentInvalid: as for `open`.
            ContentStoreFull: the store has no room for it.
        """
        async with self._getting(cid, progress) as (got, root):
            await got.whole()
        return str(root)

    async def ls(self, cid: str) -> Sequence[Entry]:
        """The entries of a folder, by name. Raises as `open`."""
        async with self._getting(cid) as (got, root):
            return await entries(root, got.block)

    @asynccontextmanager
    async def _getting(self, text: str, progress: Progress | None = None) -> AsyncGenerator[tuple[Getting, Cid]]:
        root, names = parse_path(text)
        getting = Getting(self._station, self._port, root, None if names else progress)
        try:
            if names:  # nothing else of the folder is needed
                root = await inner(root, names, getting.block)
                await getting.close()
                getting = Getting(self._station, self._port, root, progress)
            yield getting, root
        finally:
            await getting.close()

    async def _own_address(self, text: str) -> Cid:
        """The address of a file or folder, which may be named by a path."""
        root, names = parse_path(text)
        if names:
            async with self._getting(text) as (_, root):
                pass
        return root

    # -- keeping ---------------------------------------------------------------------------------------------------

    async def pin(self, cid: str, *, progress: Progress | None = None) -> None:
        """Keeps content until `unpin`; fetches it first if it is not here. Raises as `fetch`."""
        root = Cid.parse(await self.fetch(cid, progress=progress))
        store, realm = await asyncio.to_thread(self._station.store), self._port.bus.subjects.realm
        await asyncio.to_thread(pin, store, root, realm)

    async def unpin(self, cid: str) -> None:
        """Lets content be removed when room is needed, or by ``agentbus content gc``. Raises `ContentNotFound`."""
        store, realm = await asyncio.to_thread(self._station.store), self._port.bus.subjects.realm
        if not await asyncio.to_thread(store.unpin, Cid.parse(cid), realm):
            raise ContentNotFound(f"{cid} is not in this store: `agentbus content ls` shows what is")

    async def remove(self, cid: str) -> None:
        """Withdraws content: this store stops serving it at once, in every realm, whether it is pinned or not.

        Blocks that other content needs stay. If other content includes all of it, a warning names that content. Copies
        in other stores are not affected.

        Raises:
            ContentNotFound: the store does not have the content, or has it only as a part of other content.
        """
        root = Cid.parse(cid)
        store = await asyncio.to_thread(self._station.store)
        removal = await asyncio.to_thread(store.remove, root)
        if removal.containers:
            self._station.log.warning(
                f"{root} can still be read as a part of {roots_of(removal.containers)}. Remove that content, too"
            )

    async def wait_for_replicas(self, cid: str, *, timeout_s: float = 60.0, progress: Progress | None = None) -> None:
        """Returns when as many stores have some content as `put` was told by ``replicas``.

        Args:
            progress: called with the number of stores that have it, and of those that are to have it.

        Raises:
            DeadlineExceeded: fewer have it after that time. Copies are still made.
            ContentNotFound: it was not added to this store with ``replicas=2`` or more.
        """
        root, replicas = Cid.parse(cid), self._station.replicas
        try:
            async with asyncio.timeout(timeout_s):
                await replicas.enough(root, progress)
        except TimeoutError:
            have, wanted = replicas.count(root)
            raise DeadlineExceeded(
                f"{have or 'too few'} of {wanted or 'the'} stores have {root} after {timeout_s:g} s: start more nodes, "
                "each with a store of its own; the copies are made then"
            ) from None


def _addresses(made_from: Sequence[str]) -> Sequence[str]:
    """The inputs, all of them addresses. Raises `ContentInvalid`, `ConfigurationError`."""
    found = (made_from,) if isinstance(made_from, str) else tuple(made_from)
    for cid in found:
        if not isinstance(cid, str):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(f"made_from={cid!r}: give the address that `put` has returned, a text")
        parse_path(cid)
    return found


def _there(station: Station, root: Cid, cid: Cid) -> bytes:
    """A block of some content that was fetched. Blocks."""
    block = station.store().get(cid)
    if block is None:
        raise ContentNotFound(f"{root} was removed from the store meanwhile, or damaged: try again")
    return block

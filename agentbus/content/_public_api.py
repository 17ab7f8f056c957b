"""The public content API, available as `node.content` and `ctx.content`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import replace as replaced
from functools import partial
from pathlib import Path
from typing import IO

from .._lowlevel import Port
from ..errors import ConfigurationError, ContentFailed, ContentNotFound, DeadlineExceeded
from ._access_checks import check_access
from ._add import Addition, add, add_stream, address_of, check_source, in_own_thread, name_of, pin
from ._block_loader import BlockLoader, leased
from ._cid import Buffer, Cid, parse_path
from ._file_reader import Reader
from ._folder_listing import Entry, entries, inner
from ._node_backend import ContentBackend, check_readers
from ._provenance_signing import attester_of, folders_of, origin_of
from ._save_to_disk import check_target, save_in_thread
from ._symlinks import Links, Selection
from .replicas._replica_store import COPIES
from .store import RECOVERED, BlockStore, Tree, Verification
from .store._content_removal import roots_of

Progress = Callable[[int, int], None]
"""Called in the event loop with the bytes done and the total bytes. The total is 0 while it is unknown."""
REPAIRS = 16
"""Damaged items that are fetched at once."""


class Content:
    """Stores data of any size, and fetches data from other nodes.

    Use ``node.content`` or ``ctx.content``. See docs/guides/content.md.

    An *address* is a CID, ``ipfs://CID`` or a gateway's URL. Except in `unpin`, `remove` and `wait_for_replicas`, it
    may have a path, as in ``CID/NAME/NAME``. Send it as a string or a `Blob` (``agentbus.wire.v1.Blob`` in
    ``agentbus/wire/v1/content.proto``). Identical blocks are stored once.

    The least recently used unpinned content is evicted when a write would exceed the store's limit, or would leave less
    than 1 GiB free (5% on a disk below 20 GiB). A download that cannot fit evicts nothing. Content is never removed
    while it is read, saved or served. Unfinished downloads are removed by `agentbus content gc`, when space is needed,
    or by any eviction after an idle day. A reserve of 8 MiB lets `ls`, `get`, `rm` and `gc` work on a full disk.

    * A forked worker must start its own node, because an inherited node raises `Closed`.
    * A copy of the store's folder or disk image counts as a second store for `replicas`.
    * A store on a network file system logs a warning, because its SQLite index (in WAL mode) works only within one
      machine. A second machine cannot open the store while the first has it open, or for 90 s after the first has
      crashed.
    * A read-only store can read and serve, but adding and fetching raise `ContentFailed`. Files that `root` writes are
      given to the store's owner.
    """

    __slots__ = ("_port", "_station")

    def __init__(self, station: ContentBackend, port: Port) -> None:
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
        hidden: bool = False,
        links: Links = "auto",
        only_hash: bool = False,
        wait_s: float | None = None,
        progress: Progress | None = None,
    ) -> str:
        """Add and pin data, and return its address.

        Adding content again repairs damaged blocks, but never revokes access. Warnings list skipped entries.

        The store's own folder is left out.

        Args:
            source: The path of a file or folder, bytes, or a stream of bytes.
            readers: The agents and roles (``role:operator``) that may fetch it, by default all agents and operators.
            group: The group to encrypt it for. See `agentbus.security.sealing.GroupMember`.
            public: Whether ``agentbus content serve`` serves the content to anybody.
            replicas: The number of stores that should keep it.
            made_from: The inputs' addresses, for a provenance statement.
            hidden: Whether to add names that start with a dot.
            links: How to treat symbolic links that lead out of a folder. ``"auto"`` skips them, except in the Hugging
                Face cache. ``"follow"`` follows them, and also links to skipped targets, but fails on cycles and broken
                links. ``"keep"`` stores them with a warning, and `save` refuses such a folder. Internal links stay
                links.
            only_hash: Compute the address, and add nothing.
            wait_s: How long to wait for the replicas.
            progress: Called with the bytes done and the total, which is 0 while unknown.

        Raises:
            ContentNotFound: The path of an input does not exist.
            ConfigurationError: The source has another type, the arguments conflict, or no agent of this node belongs to
                the group. It is also raised if an earlier addition lets others than `readers` read the content.
            Unauthorized: The group's agent has no key.
            ContentStoreFull: The store has no room.
            ContentInvalid: An input is not an address, or a folder contains a pipe, socket or device.
            ContentFailed: A file changed while it was read.
            DeadlineExceeded: The content was added, but has too few copies after `wait_s`.
            OSError: The source cannot be read.
        """
        check_source(source)
        bus = self._port.bus
        names = check_readers((readers,) if isinstance(readers, str) else readers)
        if names and bus.guard is None:
            raise ConfigurationError(
                f"readers={names!r}: in a realm without identities, anybody can use any name."
                " Use identities, or omit readers"
            )
        if names and public:
            raise ConfigurationError(f"readers={names!r} cannot be combined with public=True. Leave one out")
        if wait_s is not None and replicas < 2:
            raise ConfigurationError(f"wait_s={wait_s!r} waits for copies in other stores. Set replicas=2 or more")
        selection = Selection(hidden=hidden, links=links, warn=self._station.log.warning, store=self._station.folder)
        report_progress = self._thread_safe_progress(progress)
        if only_hash:
            return str(await address_of(source, selection, report_progress, group=group))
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
        store = await asyncio.to_thread(self._station.store)
        state = partial(self._origin, store, inputs, made_from) if inputs else None
        addition = await asyncio.to_thread(Addition, store, terms, self._station.hosted, state)

        def checked(root: Cid) -> str:
            check_access(store, root, terms, self._station.log.warning)
            return str(root)

        def added(source: Path | Buffer | IO[bytes]) -> str:
            return checked(add(addition, source, report_progress, selection=selection))

        try:
            if isinstance(source, AsyncIterable):
                cid = await asyncio.to_thread(checked, await add_stream(addition, source, report_progress))
            elif isinstance(source, (Path, Buffer)):
                cid = await asyncio.to_thread(added, source)
            else:
                cid = await in_own_thread(partial(added, source), "agentbus: put a stream")
        except asyncio.CancelledError:
            addition.stop()
            raise
        if wait_s is not None:
            await self.wait_for_replicas(cid, timeout_s=wait_s)
        return cid

    def _origin(self, store: BlockStore, inputs: Sequence[Cid], made_from: Sequence[str], root: Cid) -> bytes:
        bus, agent = self._port.bus, self._port.source
        return origin_of(
            root,
            inputs,
            agent="" if agent == bus.node else agent,
            node=bus.node,
            realm=bus.subjects.realm,
            made_us=bus.clock_us(),
            attester=attester_of(bus.guard),
            get=store.get,
            folders=folders_of(_addresses(made_from)),
        )

    def _thread_safe_progress(self, progress: Progress | None) -> Progress:
        """Wrap a progress callback so that another thread can call it."""
        if progress is None:
            return lambda _done, _total: None
        loop = self._port.bus.loop

        def tell(done: int, total: int) -> None:
            with suppress(RuntimeError):  # The event loop is closed.
                loop.call_soon_threadsafe(progress, done, total)

        return tell

    # -- reading ---------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def open(self, cid: str) -> AsyncGenerator[Reader]:
        """Open a file for reading and seeking. Its blocks are fetched as they are read.

        Raises:
            ContentNotFound: No reachable node has the content and allows this agent to read it.
            ContentInvalid: `cid` is not an address, or names a folder.
            Unauthorized: The content is encrypted for a group, and no agent of this node was a member when it was
                added.
        """
        async with self._getting(cid) as (got, root):
            reader = Reader(await got.walk(root), got.kept, got.block, prefetch=got.prefetch, fetch_all=got.start_whole)
            yield reader
            if got.is_fetching and reader._has_read_all():  # pyright: ignore[reportPrivateUsage]
                with suppress(ContentFailed):  # a complete copy is served to other nodes
                    await got.whole()

    async def save(self, cid: str, path: Path, *, replace: bool = False, progress: Progress | None = None) -> None:
        """Write a file or folder to disk. If the path already holds the same content, the call succeeds.

        A complete file overwrites an existing file, even without `replace`, and takes its permissions. A folder needs a
        new path, an empty folder or `replace`.

        An existing folder is kept, with its permissions, and may be a mount point. A symbolic link stays, and its
        target is written. A pipe or a device receives a file's bytes. The store's own files cannot be overwritten. If
        several processes save the same content to one path, one writes, and the others check.

        Args:
            replace: Whether to overwrite `path`, and delete everything else in it. The disk needs room for both
                versions. Files are renamed one by one at the end, so a reader or a crash can see a mixture, which
                another call repairs. To switch atomically, save to a new folder and change a symbolic link.
            progress: As for `put`.

        Raises:
            ContentNotFound, ContentInvalid, Unauthorized: as for `open`.
            ContentStoreFull: the store has no room for it.
            ContentFailed: the path holds other content, or its disk has no room; or `replace` names the working folder,
                the home folder, the store, or a parent of one of them.
            OSError: the path can't be written.
        """
        await asyncio.to_thread(check_target, Path(path), self._station.folder, replace=replace)
        async with self._getting(cid, progress) as (got, root):
            await got.walk(root)  # Fail before the download if the file cannot be decrypted.
            await got.whole()
            store = await asyncio.to_thread(self._station.store)
            get = partial(_there, store, root)
            walk = partial(got.keys.walk, get=get)
            await save_in_thread(root, Path(path), get, walk, replace=replace, make_room=store.make_room_for)

    async def fetch(self, cid: str, *, progress: Progress | None = None) -> str:
        """Download a file or folder into this store, without pinning it.

        Returns:
            Its own address, even if `cid` has a path.

        Raises:
            ContentNotFound, ContentInvalid: as for `open`.
            ContentStoreFull: the store has no room for it.
        """
        async with self._getting(cid, progress) as (got, root):
            await got.whole()
        return str(root)

    async def ls(self, cid: str) -> Sequence[Entry]:
        """Return the entries of a folder, sorted by name. Raises the same errors as `open`."""
        async with self._getting(cid) as (got, root):
            return await entries(root, got.block)

    @asynccontextmanager
    async def _getting(self, text: str, progress: Progress | None = None) -> AsyncGenerator[tuple[BlockLoader, Cid]]:
        root, names = parse_path(text)
        async with AsyncExitStack() as stack:
            if names:  # Fetch only the folder blocks on the path.
                await stack.enter_async_context(leased(self._station, root))
                async with aclosing(BlockLoader(self._station, self._port, root, None)) as folder:
                    root = await inner(root, names, folder.block)
            await stack.enter_async_context(leased(self._station, root))
            yield (
                await stack.enter_async_context(aclosing(BlockLoader(self._station, self._port, root, progress))),
                root,
            )

    async def _own_address(self, text: str) -> Cid:
        """The address of a file or folder, which may be named by a path."""
        root, names = parse_path(text)
        if names:
            async with self._getting(text) as (_, root):
                pass
        return root

    # -- pinning, removal and repair -------------------------------------------------------------------------------

    async def pin(self, cid: str, *, progress: Progress | None = None) -> None:
        """Like `fetch`, but keep the content until you call `unpin`."""
        async with self._getting(cid, progress) as (got, root):
            await got.whole()
            store, realm = await asyncio.to_thread(self._station.store), self._port.bus.subjects.realm
            await asyncio.to_thread(pin, store, root, realm)

    async def unpin(self, cid: str) -> None:
        """Allow eviction and ``agentbus content gc`` to remove the content.

        Raises `ContentNotFound`.
        """
        store, realm = await asyncio.to_thread(self._station.store), self._port.bus.subjects.realm
        if not await asyncio.to_thread(store.unpin, Cid.parse(cid), realm):
            raise ContentNotFound(f"{cid} is not in this store. Run `agentbus content ls` to list its content")

    async def remove(self, cid: str) -> None:
        """Remove even pinned content from this store, which stops serving it at once, in every realm.

        A block is kept if other content needs it. If the removed content is also part of other content, such as a
        stored folder, it can still be read there, and a warning names the content that includes it. Copies in other
        stores are not affected.

        The store never accepts a removed replica again. Other stores may evict their replicas ten minutes after they
        detect the original's removal. This is no secure erase, because the bytes may stay until their data file is
        rewritten.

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

    async def verify(self, *, repair: bool = False, progress: Progress | None = None) -> Verification:
        """Check that every block in the store still matches the hash in its address.

        If no node has an intact block, add the original again. A node that has served a damaged block checks its own
        copy, and logs the result.

        ``segments/`` holds a store's data, and ``index.db`` its names, readers, pins and provenance. A missing or
        outdated index may lack pins, so commands warn, and no existing data is evicted or collected. `remove` still
        ends access to the content that the index lists, but frees no space. Content that a repair recovers is pinned,
        has no name and no provenance, and may include content that you had removed. Its readers are unknown, so save it
        and add it again to share it.

        A restored backup has its old access rights, and needs a repair if it is incomplete.

        Args:
            repair: Whether to fetch damaged blocks from other nodes, and recover content that the index lacks.
                Otherwise nothing changes.
            progress: As for `put`.
        """
        store = await asyncio.to_thread(self._station.store)
        found = await asyncio.to_thread(store.verify, repair=repair, progress=self._thread_safe_progress(progress))
        if repair and found.damaged:
            await self.repair()
            return replaced(found, damaged=await asyncio.to_thread(store.damaged))
        return found

    async def repair(self) -> Sequence[str]:
        """Replace the known damaged blocks with copies from other nodes in this realm.

        Returns:
            The addresses of the content that is still damaged.
        """
        store, realm = await asyncio.to_thread(self._station.store), self._port.bus.subjects.realm
        turns = asyncio.Semaphore(REPAIRS)

        async def fetch(root: Cid) -> None:
            with suppress(ContentFailed):
                async with turns:
                    await self.fetch(str(root))

        damaged = await asyncio.to_thread(store.damaged)
        roots = {tree.root for tree in damaged if tree.root and tree.realm in (realm, realm + COPIES, RECOVERED)}
        await asyncio.gather(*map(fetch, roots))
        return list(dict.fromkeys(str(tree.root) for tree in await asyncio.to_thread(store.damaged)))

    async def wait_for_replicas(self, cid: str, *, timeout_s: float = 60.0, progress: Progress | None = None) -> None:
        """Wait until the content has as many copies as ``put(replicas=...)`` asked for.

        Args:
            progress: Called with the current and the wanted number of copies.

        Raises:
            DeadlineExceeded: There are too few copies after `timeout_s`. Replication continues.
            ContentNotFound: The content was not added to this store with ``replicas=2`` or more.
        """
        root, replicas = Cid.parse(cid), self._station.replicas
        try:
            async with asyncio.timeout(timeout_s):
                await replicas.enough(root, progress)
        except TimeoutError:
            have, wanted = replicas.count(root)
            raise DeadlineExceeded(
                f"{have or 'too few'} of {wanted or 'the'} stores have {root} after {timeout_s:g} s. Start more nodes, "
                "each with its own store, and the copies will be made"
            ) from None


def _addresses(made_from: Sequence[str]) -> Sequence[str]:
    """Check that all inputs are addresses, and return them. Raises `ContentInvalid` or `ConfigurationError`."""
    found = (made_from,) if isinstance(made_from, str) else tuple(made_from)
    for cid in found:
        if not isinstance(cid, str):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(f"made_from={cid!r} is not a string. Give the address that `put` returned")
        parse_path(cid)
    return found


def _there(store: BlockStore, root: Cid, cid: Cid) -> bytes:
    """Return a block of content that was fetched, or raise `ContentNotFound`. This call blocks."""
    block = store.get(cid)
    if block is None:
        raise ContentNotFound(
            f"{root} was removed from the store meanwhile, or is damaged. Try again, or run `agentbus content verify`"
        )
    return block

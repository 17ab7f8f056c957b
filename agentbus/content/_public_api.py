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
from ._access_checks import wider_access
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

    Use ``node.content`` or ``ctx.content``. Data is identified by its *address*, an IPFS content identifier (CID) that
    is computed from a hash of the data. The data is stored and transferred in pieces called *blocks*. All nodes that
    one user runs on one machine share one store. Wherever an address is expected, you can also pass a path such as
    ``CID/NAME/NAME`` to select a file inside a stored folder.

    An address may be a CID, ``ipfs://CID`` or the URL of a gateway. `unpin`, `remove` and `wait_for_replicas` do not
    accept a path inside a folder. To send an address in a message, use a `Blob` or a plain string. In a ``.proto``
    file, import ``agentbus/wire/v1/content.proto`` and use ``agentbus.wire.v1.Blob``. Identical blocks are stored once.

    The least recently used unpinned content is evicted when a write would exceed the store's limit, or would leave less
    than 1 GiB free (5% on a disk below 20 GiB). A download that cannot fit is refused before it evicts anything.
    Content is never removed while it is being read, saved or downloaded by another node. The blocks of an unfinished
    download are removed by `agentbus content gc`, when their space is needed, or by any eviction after a day without
    progress. The store reserves 8 MiB, so that the commands `ls`, `get`, `rm` and `gc` work on a full disk.

    * Each forked worker must start its own node. Using a node that was inherited from the parent raises `Closed`.
    * A copy of the store's folder or disk image counts as a second store for `replicas`.
    * A store on a network file system logs a warning, because its SQLite index (in WAL mode) works only within one
      machine. A second machine cannot open the store while the first has it open, or for 90 s after the first has
      crashed.
    * On a read-only mount or without write permission, content can be read and served, but adding and fetching raise
      `ContentFailed`. If `root` writes to another user's store, the new files are given to that user.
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
        """Add data and return its address. The data is kept until you call `unpin` or `remove`.

        When you add a folder, a warning is logged for any entries that are skipped. Adding the same content again
        repairs its damaged blocks, but never revokes access. If you add it again with fewer `readers`, a warning lists
        the earlier readers that still have access.

        Pipes, sockets and devices in a folder are an error. The store's own folder is left out.

        Args:
            source: The path of a file or folder, bytes, or a stream of bytes.
            readers: The agents and roles (such as ``role:operator``) that may fetch the content. By default, all
                members of the realm may fetch it.
            group: Encrypt the content for the current members of this group. An agent of this node must be a member
                (`agentbus.security.sealing.GroupMember`). File names and sizes stay visible.
            public: Whether ``agentbus content serve`` serves the content to anybody.
            replicas: The number of stores that should keep the content. `wait_for_replicas` waits for the copies.
            made_from: The addresses of the inputs. The content then gets a provenance statement with the inputs, the
                program, the agent and the time, signed by the node's identity. ``agentbus content why`` shows it.
            hidden: Whether files and folders whose names start with a dot are added.
            links: What to do with symbolic links that lead out of a folder. ``"auto"`` follows the links of the Hugging
                Face cache and leaves out the others, ``"follow"`` follows all, and ``"keep"`` stores them as links.
                ``"follow"`` also follows a link whose target is left out, such as a link into a hidden folder. With
                `"follow"`, a cycle or a broken link is an error. `"keep"` logs a warning, and `save` refuses a folder
                with such a link. A link within the folder is stored as a link.
            only_hash: Compute the address, and add nothing.
            wait_s: Wait up to this many seconds for the copies that `replicas` asks for.
            progress: Called with the bytes done and the total bytes. The total is 0 while it is unknown.

        Raises:
            ContentNotFound: The path of an input does not exist.
            ConfigurationError: The source has another type, the arguments conflict, or no agent of this node belongs to
                the group.
            Unauthorized: The group's agent has no key. See `GroupMember.seal`.
            ContentStoreFull: The store has no room.
            ContentInvalid: An input is not an address, or a folder contains something other than files, folders and
                links.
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

        def warned(root: Cid) -> str:
            if warning := wider_access(store, root, terms):
                self._station.log.warning(warning)
            return str(root)

        def added(source: Path | Buffer | IO[bytes]) -> str:
            return warned(add(addition, source, report_progress, selection=selection))

        try:
            if isinstance(source, AsyncIterable):
                cid = await asyncio.to_thread(warned, await add_stream(addition, source, report_progress))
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

        If you save a file, it overwrites an existing file once the new file is complete, even without `replace`. To
        save a folder, pass a path that does not exist yet or is an empty folder, or set `replace`.

        An existing folder is kept, with its permissions, and may be a mount point. A new file gets the permissions of
        the file that it replaces. If `path` is a symbolic link, the link stays and its target is written. If `path` is
        a pipe or a device, a file's bytes are written into it. The store's own files cannot be overwritten. Several
        processes may save the same content to one path at once. One of them writes, and the others only check the
        result.

        Args:
            replace: Whether to overwrite whatever is at `path`. If `path` is a folder, all files and folders in it that
                are not part of the content are deleted. The old files stay until all new files are written, so the disk
                needs room for both. The new files are then renamed one by one, so a reader or a crash can see a
                mixture, which repeating the call repairs. To switch in one step, save each version to its own folder
                and change a symbolic link.
            progress: Called with the bytes done and the total bytes, as in `put`.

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
        """Download a file or folder into this store. The copy may be evicted when room is needed.

        Returns:
            The address of the file or folder itself, even if `cid` names it by a path.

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
        """Keep content in this store until you call `unpin`. The content is fetched first if necessary.

        Raises the same errors as `fetch`.
        """
        async with self._getting(cid, progress) as (got, root):
            await got.whole()
            store, realm = await asyncio.to_thread(self._station.store), self._port.bus.subjects.realm
            await asyncio.to_thread(pin, store, root, realm)

    async def unpin(self, cid: str) -> None:
        """Allow the content to be removed when the store needs room, or when ``agentbus content gc`` runs.

        Raises `ContentNotFound`.
        """
        store, realm = await asyncio.to_thread(self._station.store), self._port.bus.subjects.realm
        if not await asyncio.to_thread(store.unpin, Cid.parse(cid), realm):
            raise ContentNotFound(f"{cid} is not in this store. Run `agentbus content ls` to list its content")

    async def remove(self, cid: str) -> None:
        """Remove content from this store, even if it is pinned. The store stops serving it at once, in every realm.

        A block is kept if other content needs it. If the removed content is also part of other content, such as a
        stored folder, it can still be read there, and a warning names the content that includes it. Copies in other
        stores are not affected.

        A store does not accept a replica again that was removed from it. If you remove only the original, other stores
        may evict their replicas ten minutes after they detect the removal. This is not a secure erase, because the
        bytes may stay on the disk until the store rewrites their data file.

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

        If no node has an intact copy of a block, add the original file again. A node also checks its own copy, and logs
        the result, when another node has received a damaged block from it.

        In the store's folder, ``segments/`` holds the data, and ``index.db`` holds the names, readers, pins and
        provenance statements. If the index is missing or older than the data, commands print a warning, and no existing
        data is evicted or collected, because the index may lack a pin. `remove` still ends access to the content that
        the index lists, but frees no space. Content that a repair recovers is pinned, has no name and no provenance,
        and may include content that you had removed. Its readers are unknown, so save it and add it again to share it.

        A restored backup has the access rights from the time of the backup. A repair is also needed after an incomplete
        restore.

        Args:
            repair: Whether to fetch intact copies of damaged blocks from other nodes, and to recover content that is in
                the store's data files but is missing from its index. If false, nothing is changed.
            progress: Called with the number of bytes checked so far and the total number of bytes.
        """
        store = await asyncio.to_thread(self._station.store)
        found = await asyncio.to_thread(store.verify, repair=repair, progress=self._thread_safe_progress(progress))
        if repair and found.damaged:
            await self.repair()
            return replaced(found, damaged=await asyncio.to_thread(store.damaged))
        return found

    async def repair(self) -> Sequence[str]:
        """Replace the blocks that are known to be damaged, by fetching intact copies from other nodes in this realm.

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

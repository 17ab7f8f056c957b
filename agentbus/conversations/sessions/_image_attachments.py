"""Keeps the images of a session in the content store.

Each attachment is stored behind a random header. Its address is therefore the session's own: nobody can guess it from
the image, and removing it affects neither another session nor the sender's copy. The content expires a little later
than its session, and each use extends both. All messages and branches of a session share one copy of an image.

A session may be deleted from any machine, while its images are in the stores of the agent's nodes. So the deletion
leaves a key for each image, which those nodes watch.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from hashlib import sha256

from ..._concurrency._tasks import cancel_and_wait, spawn
from ..._lowlevel import Bus, Handling
from ..._lowlevel.storage import TurnContext
from ..._support._state_folders import content_folder
from ..._support._validation import Lifetime, shown
from ...agents._handler_context import Context
from ...content._add import Addition, add, blocks
from ...content._cid import Cid
from ...content._node_backend import ContentBackend, leave_store, may_read, open_store
from ...content.store import BlockStore, Tree
from ...errors import AgentBusError, ContentNotFound, PayloadTooLarge, SchemaMismatch, Unauthorized
from ...storage._store_interface import Store
from .._chat_types import Image, Said
from .._outages import patient_step
from .._wire_messages import Attachment
from ._history_store import HistoryStore, MemoryHistory
from ._model import FileEntry

MEDIA_TYPES = ("image/png", "image/jpeg", "image/gif", "image/webp")
LARGEST = 20 << 20
"""Maximum bytes of one attachment."""
MOST_BYTES = 32 << 20
"""Maximum bytes of the attachments of one question, and of all images in one request."""
MOST = 100
"""Maximum number of attachments of one question."""
FETCH_S = 20.0
"""Seconds that an earlier image has to arrive before the turn fails."""
REMOVED_S = 30 * 86400.0
"""Seconds for which a node that was not running can learn of a removal."""
MISSING = "[An image was attached here. It is not available.]"

_MAGIC = b"agentbus attachment\n"
_HEADER = len(_MAGIC) + 16
_PLACE = "attachments"
_IN_USE = "used"


class Attachments:
    """Stores and loads the images of one session during one turn.

    Args:
        ctx: The context of the turn.
        archive: The session's storage. With a `MemoryHistory`, the images stay in memory.
    """

    def __init__(self, ctx: Context, archive: HistoryStore | MemoryHistory) -> None:
        self._ctx = ctx
        self._archive = archive
        self._bucket = archive.store
        self._keep_s = archive.keep_s
        self._data: dict[str, bytes | None] = archive.images if isinstance(archive, MemoryHistory) else {}

    async def add(self, attachments: Sequence[Attachment]) -> tuple[Image, ...]:
        """Stores the session's copies of the attachments of a question.

        Raises:
            SchemaMismatch: an attachment is no image, or has not exactly one of `data` and `cid`.
            PayloadTooLarge: the attachments exceed a limit.
            Unauthorized: the sender may not read the content that an attachment names.
            ContentFailed: that content cannot be fetched, or the store is full.
        """
        if not attachments:
            return ()
        if len(attachments) > MOST:
            raise PayloadTooLarge(f"a question has {len(attachments)} attachments. Send at most {MOST}")
        kinds = [media_type_of(each) for each in attachments]
        cids = await patient_step(self._ctx, "store attachments", partial(self._copy, attachments))
        for cid, each in zip(cids, attachments, strict=True):
            if cid not in self._data:  # another process has made the copy, and its store may be gone with it
                with suppress(AgentBusError, OSError):
                    async with asyncio.timeout(FETCH_S):
                        self._data[cid] = each.data or await _fetched(self._ctx, each.cid)
        return tuple(map(Image, kinds, cids, strict=False))

    async def adopt(self, messages: Sequence[Said]) -> list[Said]:
        """Store the images of a supplied history. A note replaces the oldest ones if all would exceed the limits."""
        found, room, count = list(messages), MOST_BYTES, MOST
        for position in reversed([position for position, each in enumerate(messages) if each.images]):
            message = messages[position]
            room, count = room - sum(len(image.data) for image in message.images), count - len(message.images)
            if room < 0 or count < 0:
                found[position] = without_images(message)
                continue
            cids = await self._copy([Attachment(data=image.data) for image in message.images])
            images = tuple(Image(image.media_type, cid) for image, cid in zip(message.images, cids, strict=True))
            found[position] = replace(message, images=images)
        return found

    async def loaded(self, messages: Sequence[Said]) -> Sequence[Said]:
        """The messages with the data of their images. A note replaces the oldest images if all would exceed
        `MOST_BYTES`. Raises `ContentNotFound` if an image cannot be fetched."""
        found, room = list(messages), MOST_BYTES
        for position in reversed([position for position, each in enumerate(messages) if each.images]):
            message = messages[position]
            data = await asyncio.gather(*(self._load(image.cid) for image in message.images)) if room >= 0 else []
            room -= sum(len(each or b"") for each in data)
            pairs = zip(message.images, data, strict=False)
            images = tuple(replace(image, data=each) for image, each in pairs if each and room >= 0)
            found[position] = replace(message, text=_noted(message, len(images)), images=images)
        return found

    async def remove(self, images: Iterable[Image]) -> None:
        """Remove the images that no branch uses: from this node's store at once, and from other nodes soon."""
        used = {each.id for each in self._archive.head.files}
        if self._bucket is not None and (cids := sorted({image.cid for image in images} - used)):
            for cid in cids:  # An address is never used again, because other nodes may remove it much later.
                self._archive.files.images.pop(cid, None)
            await asyncio.to_thread(lambda: _remove(_station(self._ctx).store(), cids))
            await _announce(self._bucket, self._ctx.me, cids)

    async def _copy(self, attachments: Sequence[Attachment]) -> list[str]:
        images: list[bytes] = []
        for each in attachments:
            images.append(each.data or await _fetched(self._ctx, each.cid))
            if sum(map(len, images)) > MOST_BYTES:
                raise PayloadTooLarge(f"the attachments exceed {MOST_BYTES >> 20} MiB together. Send smaller images")
        return [await self.store(image) for image in images]

    async def store(self, image: bytes) -> str:
        """Return the address of the session's copy of an image, which is made if there is none."""
        digest = _digest(image)
        known = next((each for each in self._archive.files.images.values() if each.digest == digest), None)
        if known and self._data.get(known.id):
            return known.id
        content = _MAGIC + (known.nonce if known else os.urandom(_HEADER - len(_MAGIC))) + image
        cid = await self._keep(content, Cid.parse(known.id) if known else None)
        self._remember(cid, content)
        return cid

    def _remember(self, cid: str, content: bytes) -> None:
        self._data[cid] = image = content[_HEADER:]
        images, nonce = self._archive.files.images, content[len(_MAGIC) : _HEADER]
        if cid not in images or not images[cid].digest:
            images[cid] = FileEntry(cid, len(image), digest=_digest(image), nonce=nonce)

    async def _load(self, cid: str) -> bytes | None:
        if cid not in self._data:
            try:
                async with asyncio.timeout(FETCH_S), self._ctx.content.open(cid) as file:
                    content = await file.read(_HEADER + LARGEST)
            except (AgentBusError, OSError) as error:  # a TimeoutError is an OSError
                raise self._missing(cid, error) from error
            self._data[cid] = None
            if content.startswith(_MAGIC):
                self._remember(cid, content)
                try:
                    await self._keep(content, Cid.parse(cid))
                except (AgentBusError, OSError) as error:
                    self._ctx.log.warning("this node cannot keep a copy of an image", cid=cid, error=repr(error))
        return self._data[cid]

    def _missing(self, cid: str, error: Exception) -> ContentNotFound:
        known = self._archive.files.images.get(cid)
        size = f" of {known.size:,} bytes" if known and known.size else ""
        return ContentNotFound(
            f"an image of this session cannot be fetched ({type(error).__name__}), so the history is incomplete. Start "
            f"the node that received the image. If that node's store is lost, attach the same file{size} to your "
            "next question, which restores the image. Without that file, start a new chat, or delete the session with "
            "`agentbus session rm`"
        )

    async def _keep(self, content: bytes, root: Cid | None = None) -> str:
        """Makes this node's store hold the content for as long as the session lasts."""
        if self._bucket is None:
            return f"temporary-{os.urandom(16).hex()}"
        ctx, station = self._ctx, _station(self._ctx)
        now_us, keep_us = time.time_ns() // 1000, int(self._keep_s * 1e6)
        readers = () if station.bus.guard is None else (ctx.me,)
        expires_us = now_us + keep_us + keep_us // 10
        terms = Tree(realm=ctx.realm, readers=readers, name="attachment", added_us=now_us, expires_us=expires_us)

        def keep() -> Cid | None:
            store = station.store()
            trees = list(store.holds(root, ctx.realm)) if root else []
            if any(tree.expires_us >= now_us + keep_us for tree in trees):
                return None
            if not all(tree.expires_us for tree in trees):  # a fetched copy would never expire
                _remove(store, [str(root)])
            return add(Addition(store, terms), content, lambda _done, _total: None)

        added = await asyncio.to_thread(keep)
        if added is not None:
            ttl_s = Lifetime(max(round(self._keep_s * 1.1), REMOVED_S))
            await self._bucket.put(f"{ctx.me}.{_PLACE}.{_IN_USE}", b"", ttl_s=ttl_s)
        station.bus.shared(_Removals).watch(ctx, self._bucket)
        return str(added or root)


def without_images(message: Said) -> Said:
    """The message with a note in place of each image."""
    return replace(message, text=_noted(message, 0), images=()) if message.images else message


async def watch_removals(ctx: Context, bucket: Store) -> None:
    """Starts to remove the images of deleted sessions from this node's store, if the agent has ever had any."""
    if await bucket.get(f"{ctx.me}.{_PLACE}.{_IN_USE}") is not None:
        _station(ctx).bus.shared(_Removals).watch(ctx, bucket)


async def remove_everywhere(bucket: Store, agent: str, cids: Sequence[str]) -> None:
    """Removes the images of a deleted session from this user's store at once, and from the agent's nodes soon."""

    def remove() -> None:
        if (folder := content_folder()).exists():
            store = open_store(folder)
            try:
                _remove(store, cids)
            finally:
                leave_store(folder)

    if cids:
        await _announce(bucket, agent, cids)
        with suppress(AgentBusError, OSError):  # the agent's nodes remove them, too
            await asyncio.to_thread(remove)


class _Removals:
    """Applies announced removals to the store of one node."""

    def __init__(self, _: Bus) -> None:
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def watch(self, ctx: Context, bucket: Store) -> None:
        if ctx.me not in self._tasks or self._tasks[ctx.me].done():
            self._tasks[ctx.me] = spawn(self._run(_station(ctx), bucket, ctx.me), f"{ctx.me}: remove attachments")

    async def _run(self, station: ContentBackend, bucket: Store, agent: str) -> None:
        with suppress(AgentBusError, OSError):  # the next use of an image starts it again
            async with bucket.watch(f"{agent}.{_PLACE}.*") as entries:
                async for entry in entries:
                    if (cid := entry.key.rpartition(".")[2]) != _IN_USE and not entry.deleted:
                        await asyncio.to_thread(_remove, await asyncio.to_thread(station.store), [cid])

    async def aclose(self) -> None:
        await cancel_and_wait(*self._tasks.values())


def media_type_of(attachment: object) -> str:
    """The type of a valid attachment."""
    if not isinstance(attachment, Attachment):
        raise SchemaMismatch(f"{shown(attachment)} is not an attachment. Write Attachment(media_type=..., data=...)")
    kind = attachment.media_type.partition(";")[0].strip().lower().replace("image/jpg", "image/jpeg")
    if kind not in MEDIA_TYPES:
        raise SchemaMismatch(
            f"an attachment has the media type {shown(attachment.media_type)}, but models take only"
            f" {', '.join(MEDIA_TYPES)}. Convert it to one of these, or put its text into the question"
        )
    if bool(attachment.data) == bool(attachment.cid):
        raise SchemaMismatch("an attachment needs either data= or cid=. Set exactly one of them")
    _check_size(len(attachment.data))
    return kind


def _check_size(size: int) -> None:
    if size > LARGEST:
        raise PayloadTooLarge(f"an attachment exceeds {LARGEST >> 20} MiB. Send a smaller image")


async def _fetched(ctx: Context, address: str) -> bytes:
    """The content that a sender has named. The agent may read more than the sender, and must not pass that on."""
    async with ctx.content.open(address) as file:
        _check_size(await file.size())
        data = await file.read(LARGEST + 1)
    _check_size(len(data))
    root = Cid.parse(await ctx.content.fetch(address))
    if data.startswith(_MAGIC) or not await asyncio.to_thread(_sender_may_read_all, ctx, root):
        raise Unauthorized(
            f"{ctx.sender!r} may not read the attachment {root}. Add the content with both the sender and {ctx.me!r}"
            " among its readers and without a group, or send the image as data="
        )
    if not data:
        raise SchemaMismatch(f"the attachment {root} is empty. Send an image")
    return data


def _sender_may_read_all(ctx: Context, root: Cid) -> bool:
    """Check each block of a file, because anybody can make a file that links to other people's blocks. Blocking I/O."""
    store = _station(ctx).store()

    def node(cid: Cid) -> bytes:
        if (block := store.get(cid)) is None:
            raise ContentNotFound(f"the attachment {root} was removed while it was read. Send it again")
        return block

    return all(_sender_may_read(ctx, store.holds(cid, ctx.realm)) for cid in blocks(root, node))


def _sender_may_read(ctx: Context, trees: Sequence[Tree]) -> bool:
    inbound = Handling(ctx).inbound
    if inbound is None:  # the agent itself asks
        return True
    trees = [tree for tree in trees if not tree.group]  # the members of a group are unknown here
    if isinstance(ctx, TurnContext):  # its inbound message is the agent's own, and only the sender's name is kept
        return any(not tree.readers or (bool(ctx.sender_key) and ctx.sender in tree.readers) for tree in trees)
    return may_read(inbound, trees)


def _digest(image: bytes) -> bytes:
    return sha256(image).digest()[:16]


def _noted(message: Said, kept: int) -> str:
    return "\n".join(filter(None, [message.text, *[MISSING] * (len(message.images) - kept)]))


def _station(ctx: Context) -> ContentBackend:
    return ctx.content._station  # pyright: ignore[reportPrivateUsage]


async def _announce(bucket: Store, agent: str, cids: Sequence[str]) -> None:
    for cid in cids:
        await bucket.put(f"{agent}.{_PLACE}.{cid}", b"", ttl_s=REMOVED_S)


def _remove(store: BlockStore, cids: Sequence[str]) -> None:
    """Remove the attachments among this content. Blocking I/O."""
    for root in map(Cid.parse, cids):
        if not any(tree.pinned for tree in store.trees(root=root)):
            with suppress(ContentNotFound):
                store.remove(root)

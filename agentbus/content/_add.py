"""Add files, folders, bytes and streams to the store atomically."""

from __future__ import annotations

import asyncio
import inspect
import io
import os
import threading
from collections.abc import AsyncIterable, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import IO, Self

from .._support._state_folders import REPLICATED
from ..errors import ConfigurationError, ContentFailed, ContentNotFound
from ._cid import RAW, Buffer, Cid
from ._dag_pb import DagLink, links
from ._encrypted_files import KEY_BYTES, SealedBuilder, Sealer
from ._file_dag import FileBuilder
from ._file_hashing import add_folder, add_path, check_unchanged, file_status
from ._group_key_handling import Hosted, sealer_for
from ._symlinks import Selection
from .store import BlockStore, Tree

PART = 4 << 20
"""The number of bytes to read from a stream at a time."""
Progress = Callable[[int, int], None]
"""Receives the bytes done and the total bytes. The total is 0 while it is unknown."""


def name_of(path: Path) -> str:
    """Return the name of a file or folder as valid Unicode. ``.`` and ``..`` are resolved first."""
    return os.fsencode(path.name if path.name not in {"", ".."} else path.resolve().name).decode(errors="replace")


def check_source(source: object) -> None:
    """Raise `ConfigurationError` unless `Content.put` can read this object."""
    if isinstance(source, str):
        raise ConfigurationError(
            f"put({source[:40]!r}): a string is ambiguous. Use Path(...) for a file, or .encode() for the text itself"
        )
    if isinstance(source, io.TextIOBase):
        raise ConfigurationError('put cannot add a stream of text. Open the file with the mode "rb", or pass its Path')
    if not isinstance(source, AsyncIterable) and inspect.iscoroutinefunction(getattr(source, "read", None)):
        raise ConfigurationError(
            f"put cannot add a {type(source).__name__}, because its read method is asynchronous. Pass the bytes that "
            "it returns, or an asynchronous iterator of bytes"
        )
    if not isinstance(source, Path | Buffer | AsyncIterable) and not callable(getattr(source, "read", None)):
        raise ConfigurationError(
            f"put cannot add an object of the type {type(source).__name__}. Convert it to bytes, or pass a Path, a "
            "binary file or an asynchronous iterator of bytes"
        )
    if isinstance(source, memoryview) and not source.c_contiguous:
        raise ConfigurationError("put cannot add a memoryview that is not contiguous. Convert it with .tobytes()")


def _checked_chunk(chunk: Buffer) -> Buffer:
    """Raise `ConfigurationError` unless a stream has produced bytes."""
    try:
        memoryview(chunk).release()
    except TypeError:
        raise ConfigurationError(
            f"put cannot add a stream that produces objects of the type {type(chunk).__name__}. Open the file with the "
            'mode "rb", or convert each chunk to bytes'
        ) from None
    return chunk


class Addition:
    """A context manager for one addition to a store, which is rolled back unless `finish` is called.

    Args:
        terms: The permissions and other metadata to store with the blocks.
        hosted: The agents that may belong to the group in `terms`. If None, files are not encrypted.
        state: Creates the provenance statement for the root address. If None, no statement is stored.

    Raises:
        ConfigurationError, Unauthorized: No agent of this node belongs to the group. See `sealer_for`.
    """

    def __init__(
        self,
        store: BlockStore,
        terms: Tree,
        hosted: Hosted | None = None,
        state: Callable[[Cid], bytes] | None = None,
    ) -> None:
        self.store = store
        self.terms = terms
        self._stopped = threading.Event()
        self._tree = store.begin(terms)
        self._finished = False
        self._state = state
        self._sealer: Sealer | None = None
        if terms.group and hosted is not None:
            try:
                self._sealer = sealer_for(terms.group, hosted, os.urandom(KEY_BYTES), self.write)
            except BaseException:
                store.drop(self._tree)
                raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        if not self._finished:
            self.store.drop(self._tree)

    def stop(self) -> None:
        """Cancel the addition by making the next `write` fail."""
        self._stopped.set()

    def write(self, cid: Cid, data: Buffer) -> None:
        if self._stopped.is_set():
            raise ContentFailed("the addition was cancelled. Nothing was stored")
        self.store.write(self._tree, cid, data)

    def keep(self, cid: Cid) -> bool:
        """Add a block that is already in the store. Return False if the store lacks the block."""
        return self.store.keep(self._tree, [cid])[0]

    def builder(self) -> FileBuilder | SealedBuilder:
        """Return a builder for one file, which encrypts if the addition has a group."""
        return FileBuilder(self.write) if self._sealer is None else self._sealer.builder()

    def path(
        self, path: Path, *, hidden: bool, progress: Callable[[int], None], selection: Selection | None = None
    ) -> DagLink:
        """Write the blocks of a file or folder. See `add_path`."""
        if self._sealer is None:
            return add_path(path, self.write, hidden=hidden, progress=progress, selection=selection)
        if not path.is_dir():
            return self._sealed_file(path, progress)
        return add_folder(path, self.write, hidden, lambda file: self._sealed_file(file, progress), selection)

    def _sealed_file(self, path: Path, progress: Callable[[int], None]) -> DagLink:
        builder, found = self.builder(), file_status(path)
        with path.open("rb", buffering=0) as file:
            while builder.size <= found.st_size and (data := file.read(PART)):
                # Another process may append without end.
                builder.add(data)
                progress(len(data))
        check_unchanged(path, found, builder.size)
        return builder.finish()

    def finish(self, root: DagLink) -> Cid:
        """Commit the addition after its last block, and wait until it is on disk."""
        origin = self._state(root.cid) if self._state is not None else b""
        self.store.finish(self._tree, root.cid, root.size, origin=origin)
        self._finished = True
        if self.terms.replicas > 1 and not (marker := self.store.folder / REPLICATED).exists():
            marker.touch()
        return root.cid


def blocks(root: Cid, get: Callable[[Cid], Buffer], *, versions: bool = False) -> Iterator[Cid]:
    """Yield the address of each block of some content once, parents before children.

    `get` is called only for blocks with links. With `versions`, a block that is linked in both CID versions is yielded
    once for each version.
    """
    seen: set[Cid | bytes] = set()
    left = [root]
    while left:
        cid = left.pop()
        if (key := cid.as_written() if versions else cid) not in seen:
            seen.add(key)
            yield cid
            if cid.codec != RAW:
                left += [link.cid for link in reversed(links(cid, get(cid)))]


def keep(store: BlockStore, terms: Tree, has: Callable[[Cid], bool] = lambda _: True) -> None:
    """Add content whose blocks are already in the store.

    Args:
        terms: The metadata of the new tree, including its root.
        has: Returns whether a stored block may be used.

    Raises:
        ContentNotFound: a block is missing.
    """
    assert terms.root is not None
    root, size = terms.root, 0

    def get(cid: Cid) -> bytes:
        block = store.get(cid) if has(cid) else None
        if block is None:
            raise ContentNotFound(f"{root} is incomplete: block {cid} is missing. Get the complete content again")
        return block

    with Addition(store, terms) as addition:
        for cid in blocks(root, get):
            place = store.span(cid) if has(cid) and addition.keep(cid) else None
            size += place[2] if place else len(get(cid))
        addition.finish(DagLink("", size, root))


def pin(store: BlockStore, root: Cid, realm: str) -> None:
    """Pin stored content, which may be a part of other content. Raises `ContentNotFound`."""
    if store.pin(root, realm):
        return
    trees = [tree for tree in store.readable(root, realm) if tree.complete]
    if not trees:
        raise ContentNotFound(f"{root} was removed from the store meanwhile. Try again")
    for tree in trees:  # Each tree has its own readers.
        keep(store, replace(tree, id=0, root=root, pinned=True, name="", origin=b"", expires_us=0))


def add(
    addition: Addition,
    source: Path | Buffer | IO[bytes],
    progress: Progress,
    *,
    hidden: bool = False,
    selection: Selection | None = None,
) -> Cid:
    """Add a file, a folder, bytes or an open file.

    Args:
        hidden: Whether to include entries whose names start with a dot.
        selection: Which entries of a folder to add. It overrides `hidden`.

    Raises:
        ContentStoreFull, ContentInvalid, ContentFailed, OSError: see `Content.put`.
    """
    with addition:
        add_files = partial(addition.path, hidden=hidden, selection=selection)
        return addition.finish(
            _read(source, progress, addition.builder, lambda path, read: add_files(path, progress=read))
        )


def address(source: Path | Buffer | IO[bytes], selection: Selection, progress: Progress) -> Cid:
    """Compute the address that `add` would return, without storing anything."""
    return _read(
        source, progress, FileBuilder, lambda path, read: add_path(path, progress=read, selection=selection)
    ).cid


async def address_of(
    source: Path | Buffer | AsyncIterable[bytes] | IO[bytes],
    selection: Selection,
    progress: Progress,
    *,
    group: str | None = None,
) -> Cid:
    """Runs `address` in a thread, for any source of `Content.put`. Raises `ConfigurationError` for a `group`."""
    if group:
        raise ConfigurationError(
            "only_hash cannot be combined with group, because each encryption has a new address. Leave one out"
        )
    if isinstance(source, AsyncIterable):
        builder = FileBuilder()
        await _read_stream(source, builder, progress)
        return (await asyncio.to_thread(builder.finish)).cid
    cancelled = threading.Event()

    def report(done: int, total: int) -> None:
        if cancelled.is_set():
            raise ContentFailed("hashing was cancelled")
        progress(done, total)

    work = partial(address, source, selection, report)
    try:
        if isinstance(source, (Path, Buffer)):
            return await asyncio.to_thread(work)
        return await in_own_thread(work, "agentbus: hash a stream")
    finally:
        cancelled.set()


def _read(
    source: Path | Buffer | IO[bytes],
    progress: Progress,
    new_builder: Callable[[], FileBuilder | SealedBuilder],
    add_files: Callable[[Path, Callable[[int], None]], DagLink],
) -> DagLink:
    done = total = 0

    def read(size: int) -> None:
        nonlocal done
        done += size
        progress(done, total)

    if isinstance(source, Path):
        total = source.stat().st_size if source.is_file() else 0
        return add_files(source, read)
    builder = new_builder()
    if isinstance(source, Buffer):
        view = memoryview(source).cast("B")
        total = len(view)
        for at in range(0, total, PART):
            builder.add(view[at : at + PART])
            read(min(PART, total - at))
        return builder.finish()
    while data := source.read(PART):
        builder.add(_checked_chunk(data))
        read(len(data))
    return builder.finish()


async def _read_stream(source: AsyncIterable[bytes], builder: FileBuilder | SealedBuilder, progress: Progress) -> None:
    waiting = bytearray()
    async for data in source:
        waiting += _checked_chunk(data)
        if len(waiting) >= PART:
            part, waiting = waiting, bytearray()
            await asyncio.to_thread(builder.add, part)
            progress(builder.size, 0)
    await asyncio.to_thread(builder.add, waiting)


async def add_stream(addition: Addition, source: AsyncIterable[bytes], progress: Progress) -> Cid:
    """Add the bytes of an asynchronous stream. Raises the errors of `add` and of the stream."""
    builder = addition.builder()
    try:
        await _read_stream(source, builder, progress)
        return await asyncio.to_thread(lambda: addition.finish(builder.finish()))
    finally:
        await asyncio.shield(asyncio.to_thread(addition.__exit__, None, None, None))


async def in_own_thread[Result](work: Callable[[], Result], name: str) -> Result:
    """Run `work` in a new daemon thread, and return its result. Cancellation does not stop the thread.

    Use this for calls that can block indefinitely, such as reading from a pipe. `asyncio.to_thread` has only a few
    threads, and a program waits for them when it exits.
    """
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[Result] = loop.create_future()

    def settle(result: Result | None, error: BaseException | None) -> None:
        if ended.done():
            return
        if error is not None:
            ended.set_exception(error)
        else:
            ended.set_result(result)  # type: ignore[arg-type]

    def run() -> None:
        try:
            outcome = work(), None
        except BaseException as error:
            outcome = None, error
        with suppress(RuntimeError):  # The event loop is closed.
            loop.call_soon_threadsafe(settle, *outcome)

    threading.Thread(target=run, name=name, daemon=True).start()
    return await ended

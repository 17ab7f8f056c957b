"""Brings the blocks of a download from memory into the store, in threads, while others come."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from .._cid import Cid
from ..store import BlockStore, Tree
from ._missing_blocks import CheckedBlock, MissingBlockWalk
from ._model import Block

THREADS = 2
"""Batches that are checked at once. SHA-256 takes longer than all else."""
BATCH = 1 << 20
"""Bytes that a thread checks in one go."""
SYNCED = 2 << 20
"""Bytes after which blocks are put on the disk, while others come. So making them durable takes little time."""
UNSAVED = 32 << 20
"""Bytes after which blocks are made durable, while others come. So little is left to do at the end."""
SAVE_S = 1.0
"""Seconds after which blocks are made durable, however few: a sudden end costs no more than that."""


class BlockWriter:
    """One download's.

    Args:
        store: where blocks go.
        tree: what they are added to.
        number: its id.
        name: for the names of tasks.
        news: called when `checked` has something to tell.
    """

    def __init__(self, store: BlockStore, tree: Tree, number: int, name: str, news: Callable[[], None]) -> None:
        self._store = store
        self._number = number
        self._name = name
        self._news = news
        self._loop = asyncio.get_running_loop()
        self._walk = MissingBlockWalk(store, tree, number)
        self._came: deque[Block] = deque()
        self._checked: list[CheckedBlock] = []
        self._checks: set[asyncio.Task[None]] = set()
        self._saving: asyncio.Task[None] | None = None
        self._synced = 0  # what was there when the last sync began
        self._saved_s = self._loop.time()
        self._error: BaseException | None = None

    @property
    def over(self) -> bool:
        """Whether all blocks were looked for."""
        return self._walk.over

    @property
    def progress(self) -> tuple[int, int]:
        """Bytes that are there, and bytes in all; 0 as long as that is unknown."""
        return self._walk.done, self._walk.total

    @property
    def extra(self) -> set[Cid]:
        """The blocks that were stored on demand."""
        return self._walk.extra

    def put(self, block: Block) -> None:
        """A block has come."""
        self._came.append(block)
        self._begin_checks()

    def checked(self) -> list[CheckedBlock]:
        """The blocks that were checked since the last call. Raises what `MissingBlockWalk.check` has raised."""
        if self._error is not None:
            raise self._error
        checked, self._checked = self._checked, []
        for each in checked:
            self._walk.take(each)
        now = self._loop.time()
        due = self._walk.unsaved >= UNSAVED or (self._walk.unsaved and now - self._saved_s >= SAVE_S)
        if self._saving is not None:
            return checked
        if due:
            self._walk.unsaved, self._saved_s = 0, now
            self._saving = self._begin(self._save(self._store.commit), "save")
        elif self._walk.done - self._synced >= SYNCED:
            self._saving = self._begin(self._save(self._store.sync), "sync")
        if self._saving is not None:
            self._synced = self._walk.done
        return checked

    async def missing(self, room: int) -> list[tuple[Cid, int]]:
        """The next blocks that have to be fetched, with their sizes; 0 if unknown. Raises `ContentInvalid`."""
        return await asyncio.to_thread(self._walk.look, room)

    async def finish(self, root: Cid) -> None:
        """Returns when all is on the disk. Raises `ContentFailed`."""
        await asyncio.to_thread(self._store.finish, self._number, root, self._walk.done)

    def close(self) -> None:
        """Ends the work. What a thread has begun, it ends."""
        for task in (*self._checks, *((self._saving,) if self._saving is not None else ())):
            task.cancel()

    def _begin(self, work: Coroutine[Any, Any, None], what: str) -> asyncio.Task[None]:
        return self._loop.create_task(work, name=f"{self._name}: {what}")

    def _begin_checks(self) -> None:
        while self._came and len(self._checks) < THREADS:
            batch: list[Block] = []
            size = 0
            while self._came and size < BATCH:
                batch.append(self._came.popleft())
                size += len(batch[-1].data)
            task = self._begin(self._check(batch), "check")
            self._checks.add(task)
            task.add_done_callback(self._next)

    def _next(self, ended: asyncio.Task[None]) -> None:
        """A thread is free: the next blocks are its turn."""
        self._checks.discard(ended)
        if not ended.cancelled():
            self._begin_checks()

    async def _check(self, batch: list[Block]) -> None:
        try:
            checked = await asyncio.to_thread(self._walk.check, batch)
            self._checked += checked  # not in one step: `checked` may have replaced the list meanwhile
        except Exception as error:
            self._error = error
        self._news()

    async def _save(self, how: Callable[[], None]) -> None:
        try:
            await asyncio.to_thread(how)
        except Exception as error:
            self._error = error
            self._news()
        self._saving = None

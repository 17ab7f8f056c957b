"""Fetches the copies that other stores want, a few at a time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable

from ...errors import AgentBusError
from ...messaging._port import Port
from ..transfer import Exchange
from ._model import Item

AT_ONCE = 4
"""Copies that are fetched at the same time."""


class Copying:
    """One node's.

    Args:
        exchange: fetches them.
        port: in whose name.
        keep: puts a copy whose blocks are here on the shelf.
        failed: told of a copy that can't be had.
    """

    def __init__(
        self,
        exchange: Exchange,
        port: Port,
        keep: Callable[[Item], Awaitable[None]],
        failed: Callable[[Item, Exception], None],
    ) -> None:
        self._exchange = exchange
        self._port = port
        self._keep = keep
        self._failed = failed
        self._items: deque[Item] = deque()
        self._tasks: set[asyncio.Task[None]] = set()

    def fetch(self, items: Iterable[Item]) -> None:
        """Fetches some more."""
        self._items.extend(items)
        while len(self._tasks) < min(AT_ONCE, len(self._items)):
            task = self._port.bus.loop.create_task(self._run(), name=f"{self._port.source}: content: fetch copies")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _run(self) -> None:
        while self._items:
            item = self._items.popleft()
            fetch = self._exchange.fetch(item.root, port=self._port)
            try:
                await fetch.done()
                await self._keep(item)
            except (AgentBusError, OSError) as error:
                self._failed(item, error)
            finally:
                await fetch.close()

    async def end(self) -> None:
        """Fetches no more. What has come of a copy is there for the next time."""
        self._items.clear()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks))

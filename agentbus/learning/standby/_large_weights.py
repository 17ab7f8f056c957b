"""The numbers of large models: in the content store, and with those that stand by ahead of time."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from ...errors import AgentBusError, ContentNotFound, NotConnected, StorageFailed
from ...storage import Bucket
from .._weights import pack
from ._model import Record, Saved

if TYPE_CHECKING:
    from ...runtime._node import Node

NEEDED_S = 15.0
"""Seconds for which a coordinator that stands by is believed to need the weights, after it has said so."""
STAYS_S = 600.0
"""Seconds that a coordinator stays after a run, at most, until those that stand by have the weights."""
LOOK_S = 0.25


class LargeWeightStore:
    """Those of one federation, as one coordinator keeps and fetches them.

    Args:
        node: the coordinator's.
        bucket: where those that stand by say that they need the weights.
        under: what their keys begin with.
        me: this coordinator's key there.

    Attributes:
        copy: the newest record whose numbers were fetched ahead of time.
    """

    def __init__(self, node: Node, bucket: Bucket, under: str, me: str) -> None:
        self._node = node
        self._bucket = bucket
        self._under = under
        self._key = f"{under}.{me}"
        self._fetching: asyncio.Task[None] | None = None
        self._saying: asyncio.Task[None] | None = None
        self.copy = Record()

    async def put(self, saved: Saved) -> str:
        """Keeps them; returns their address."""
        return await self._node.content.put(await asyncio.to_thread(pack, saved.arrays))

    async def get(self, record: Record) -> bytes:
        """Those of a record. Raises `ContentNotFound`: no node that is there has them."""
        if not record.content:
            return record.data
        async with self._node.content.open(record.content) as file:
            return await file.read()

    async def keep(self, record: Record) -> None:
        """Keeps those of a record in this store, too."""
        if record.content:
            await self._node.content.pin(record.content)

    async def drop(self, content: str) -> None:
        """Lets the store remove what is not needed any more."""
        if content:
            with suppress(ContentNotFound):  # another store has it
                await self._node.content.unpin(content)

    # -- standing by -----------------------------------------------------------------------------------------------

    def ahead(self, record: Record) -> None:
        """Fetches them in the background, if nothing is being fetched, and says that they are needed here."""
        if not record.content:
            return
        if self._saying is None:
            self._saying = asyncio.create_task(self._say(), name=f"{self._key}: say that weights are needed")
        if record.content != self.copy.content and (self._fetching is None or self._fetching.done()):
            self._fetching = asyncio.create_task(self._fetch(record), name=f"{self._key}: fetch weights")

    async def _say(self) -> None:
        while True:
            with suppress(AgentBusError):
                await self._bucket.put(self._key, b"", ttl_s=NEEDED_S)
            await asyncio.sleep(NEEDED_S / 5)

    async def _fetch(self, record: Record) -> None:
        with suppress(AgentBusError):  # the next look tries again
            await self._node.content.fetch(record.content)
            self.copy = record

    async def end(self) -> None:
        """Nothing is needed here any more."""
        said, self._saying = self._saying, None
        for task in (said, self._fetching):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        if said is not None:
            with suppress(AgentBusError):
                await self._bucket.purge(self._key)

    async def handed_over(self) -> None:
        """Returns when nobody needs them any more, or after `STAYS_S`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(STAYS_S):
                while await self._are_needed():  # noqa: ASYNC110 - other processes decide
                    await asyncio.sleep(LOOK_S)

    async def _are_needed(self) -> bool:
        try:
            return bool(await self._bucket.keys(f"{self._under}.*"))
        except (StorageFailed, NotConnected):
            return True

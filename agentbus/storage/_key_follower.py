"""Follows keys of a bucket that may not exist yet, for as long as an agent runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from .._concurrency._tasks import wait_for_event
from ..errors import AgentBusError, Conflict, StorageFailed
from ..messaging._sites._site_placement import site_of
from ..transports._interface import Transport
from ._key_value_bucket import Bucket, attach_bucket
from ._store_interface import Entry

RETRY_S = 10.0


class BucketKeyFollower:
    """Watches a pattern in a bucket of the node's site through outages. It never creates the bucket."""

    def __init__(self, transport: Transport, realm: str, bucket: str, pattern: str) -> None:
        self._transport = transport
        self._realm = realm
        self._bucket = bucket
        self._pattern = pattern
        self._available = asyncio.Event()
        self._revision = 0  # of the last entry that `run` has passed on
        self._advanced = asyncio.Event()

    def retry_now(self) -> None:
        """Report that the bucket exists, so that a watch that has failed starts at once."""
        self._available.set()

    async def catch_up(self, bucket: Bucket) -> None:
        """Wait until `run` has passed on everything that was stored before this call. Raises `StorageFailed`."""
        target = await bucket._last_revision(self._pattern)  # pyright: ignore[reportPrivateUsage]
        self.retry_now()
        while (before := self._revision) < target:
            self._advanced.clear()
            await wait_for_event(self._advanced, RETRY_S)
            if self._revision == before:
                raise StorageFailed(f"the watch of {self._pattern!r} in bucket {self._bucket} lags. Try again later.")

    async def run(self, receive: Callable[[Entry], object]) -> None:
        """Pass on the current entries, and then each change, until cancelled."""
        while True:
            self._available.clear()
            try:
                await self._follow(receive)
            except Conflict:  # The bucket was restored from a backup.
                self._revision = 0
            except AgentBusError:
                pass
            await wait_for_event(self._available, RETRY_S)

    async def _follow(self, receive: Callable[[Entry], object]) -> None:
        bucket = await attach_bucket(self._transport, self._realm, self._bucket, site_of(self._transport))
        async with bucket.watch(self._pattern, after=self._revision or None) as changes:
            async for entry in changes:
                self._revision = entry.revision
                receive(entry)
                self._advanced.set()

"""Follows keys of a bucket that may not exist yet, for as long as an agent runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from .._concurrency._tasks import wait_for_event
from ..errors import AgentBusError
from ..messaging._sites._site_placement import site_of
from ..transports._interface import Transport
from ._key_value_bucket import attach_bucket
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

    def retry_now(self) -> None:
        """Report that the bucket exists, so that a watch that has failed starts at once."""
        self._available.set()

    async def run(self, receive: Callable[[Entry], object]) -> None:
        """Pass on the current entries, and then each change, until cancelled."""
        after: int | None = None
        while True:
            self._available.clear()
            with suppress(AgentBusError):
                bucket = await attach_bucket(self._transport, self._realm, self._bucket, site_of(self._transport))
                async with bucket.watch(self._pattern, after=after) as changes:
                    async for entry in changes:
                        after = entry.revision
                        receive(entry)
            await wait_for_event(self._available, RETRY_S)

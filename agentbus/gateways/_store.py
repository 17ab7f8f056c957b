"""The gateway's bucket, which holds its tasks, idempotency keys, quotas and tool names under the gateway's name.

A broker may have no room for that bucket, and a site with identities does not have it. The gateway then uses the bucket
of the sessions, and logs a warning. Data that was stored in format 3 has all its entries there too. Readers therefore
check both buckets.
"""

from __future__ import annotations

import asyncio

from .._lowlevel import site_of
from .._lowlevel.storage import DomainTransport, UnconfirmedBucket, makes_streams
from .._support._storage_defaults import GATEWAY_BUCKET
from ..agents._handler_context import Context
from ..conversations.sessions._open_and_list import BUCKET, BUCKET_BYTES
from ..errors import StorageFailed, Unauthorized
from ..storage import Bucket


class GatewayStore:
    """Opens the buckets on first use. Its methods raise the errors of the storage."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._opening = asyncio.Lock()
        self._own: Bucket | None = None
        self._sessions: Bucket | None = None

    async def own(self) -> Bucket:
        """Return the bucket to write to."""
        if self._own is None:
            async with self._opening:
                self._own = self._own or await self._open_own() or await self.sessions()
        return self._own

    async def sessions(self) -> Bucket:
        if self._sessions is None:
            opened = await self._open(BUCKET)
            self._sessions = self._sessions or opened
        return self._sessions

    async def all(self) -> tuple[Bucket, ...]:
        """Return the buckets to read from. The first is `own`."""
        return tuple(dict.fromkeys((await self.own(), await self.sessions())))

    async def _open(self, name: str) -> Bucket:
        transport = self._ctx.transport
        return await UnconfirmedBucket.open(
            transport, name, realm=self._ctx.realm, max_bytes=BUCKET_BYTES, site=site_of(transport)
        )

    async def _open_own(self) -> Bucket | None:
        """Return None only if the bucket provably cannot be used, so that an outage does not split the processes."""
        transport = self._ctx.transport
        try:
            bucket = await self._open(GATEWAY_BUCKET)
            if makes_streams(transport) or await self._exists():
                return bucket
        except Unauthorized:
            pass
        except StorageFailed:  # The broker may have no room for another bucket.
            if await self._exists():
                raise
        self._ctx.log.warning(
            f"the bucket {GATEWAY_BUCKET!r} is not available, so the gateway shares the bucket {BUCKET!r}",
            remedy="run the gateway at the hub, or give the broker more storage and restart the gateway",
        )
        return None

    async def _exists(self) -> bool:
        transport, stream = self._ctx.transport, f"KV_{self._ctx.realm}_{GATEWAY_BUCKET}"
        return not isinstance(transport, DomainTransport) or await transport.stream_layout(stream) is not None

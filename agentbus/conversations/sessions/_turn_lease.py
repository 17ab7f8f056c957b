"""A lease that lets only one turn use a session at a time, across all nodes."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from ..._lowlevel import port_of
from ..._lowlevel.storage import HolderLiveness, decode_lease, get_confirmed
from ...agents._handler_context import Context
from ...errors import DeadlineExceeded, StorageFailed, StorageFull
from ...storage import Bucket, Entry
from ...storage.leases import Holder, LeaseConfig, Leases
from ._model import FORGOTTEN_S

CONFIG = LeaseConfig(renew_s=1.0, poll_s=0.25, stale_s=12.0, ttl_s=60.0)
WAIT_S = 300.0
"""Seconds that a turn waits for another turn, if the request has no deadline."""
ANSWER_S = 0.2
"""Waiting ends this many seconds before the deadline, so that the error still reaches the requester."""


@dataclass(frozen=True, slots=True)
class TurnLease:
    """The lease that a turn has acquired. `token` is the revision of the acquiring write."""

    bucket: Bucket
    key: str
    holder: Holder
    token: int

    async def is_superseded(self, history_revision: int) -> bool:
        """Return whether another turn holds the lease, and may have written the history at this revision."""
        if history_revision < self.token:  # A later holder writes after this turn's acquisition.
            return False
        entry = await _Store(self.bucket).get_confirmed(self.key)
        return entry is not None and decode_lease(entry.value).holder != self.holder


@asynccontextmanager
async def turn(ctx: Context, bucket: Bucket, key: str, name: str) -> AsyncGenerator[TurnLease]:
    """Hold the session's lease for the duration of the block.

    Raises:
        DeadlineExceeded: Another turn still held the lease at the deadline of the request.
        StorageFailed: The storage did not answer until then.
    """
    me = Holder(name=f"{ctx.node}/{ctx.rng.getrandbits(64):x} {ctx.message_id}", epoch=ctx.epoch, node=ctx.node)
    limit_s = patience_s(ctx)
    async with Leases(_Store(bucket), me, config=CONFIG, judge=holder_liveness(ctx)) as leases:
        try:
            lease = await leases.acquire(key, timeout_s=limit_s)
        except DeadlineExceeded:
            holder = leases.lease(key).holder
            if leases.full:
                raise bucket_full(ctx, bucket, name) from None
            if leases.unavailable:
                raise storage_silent(ctx, bucket, name, limit_s) from None
            blocking = holder.name.partition(" ")[2] if holder else ""
            raise DeadlineExceeded(
                f"session {name!r} of agent {ctx.me!r}: another turn had it for {limit_s:.3g} s"
                f"{f', on node {holder.node!r}' if holder else ''}. Ask again later, or with a greater timeout_s"
                f"{f'. The blocking turn is {blocking}' if blocking else ''}"
            ) from None
        yield TurnLease(bucket, key, me, lease.token or 0)


def patience_s(ctx: Context) -> float:
    """Return the seconds that a turn may wait for another turn."""
    left_s = ctx.deadline_s
    return WAIT_S if left_s is None else max(left_s - ANSWER_S, left_s / 2, 0.0)


def bucket_full(ctx: Context, bucket: Bucket, name: str) -> StorageFull:
    return StorageFull(
        f"session {name!r} of agent {ctx.me!r} cannot be opened, because bucket {bucket.name} is full. "
        "Delete sessions with `agentbus session rm`."
    )


def storage_silent(ctx: Context, bucket: Bucket, name: str, waited_s: float) -> StorageFailed:
    return StorageFailed(
        f"session {name!r} of agent {ctx.me!r}: the storage did not answer within {waited_s:.3g} s. "
        f"{bucket.uplink_hint or 'Check that most servers are up, or ask with a greater timeout_s'}"
    )


class _Store:
    """Stores a released lease as an empty value with a TTL, which takes one write and leaves nothing behind."""

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket
        self._free = 0  # the revision of the empty value

    async def get(self, key: str) -> Entry | None:
        return self._held(await self._bucket.get(key))

    async def get_confirmed(self, key: str) -> Entry | None:
        return self._held(await get_confirmed(self._bucket, key))

    def _held(self, entry: Entry | None) -> Entry | None:
        self._free = 0 if entry is None or entry.value else entry.revision
        return None if self._free else entry

    async def create(self, key: str, value: bytes, *, ttl_s: float | None = None) -> int:
        if self._free:
            return await self._bucket.update(key, value, self._free, ttl_s=ttl_s)
        return await self._bucket.create(key, value, ttl_s=ttl_s)

    async def update(self, key: str, value: bytes, revision: int, *, ttl_s: float | None = None) -> int:
        return await self._bucket.update(key, value, revision, ttl_s=ttl_s)

    async def delete(self, key: str, *, revision: int | None = None) -> int:
        return await self._bucket.update(key, b"", revision or 0, ttl_s=FORGOTTEN_S)


def holder_liveness(ctx: Context) -> HolderLiveness:
    """Return a liveness check for the node of another turn. It allows that node 12 polls to reconnect."""
    return HolderLiveness(port_of(ctx), ctx.peers, looks=12)

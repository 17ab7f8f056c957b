"""Holds back new turns while their bucket is nearly full, so that running turns, sessions and checkpoints have room.

A request is refused first. A burst may have been accepted before that, so its turns wait in the log from a second
limit on. That limit is higher, because the stored requests need room too, and must not keep their own turns waiting.
A turn that another turn has requested belongs to running work, and is never held back.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from math import inf

from ..agents._handler_context import Context, bus_of
from ..errors import AgentBusError, Busy, StorageFailed
from ..messaging._bus import Bus
from ..messaging._durable._record_growth import grow_stream_if_half_full
from ..storage._store_access import stream_of
from ..transports._interface import makes_streams
from ._codec import TurnAsked
from ._journal_store import BUCKET, BUCKET_BYTES, JournalStore
from ._journal_writer import TurnJournal
from ._turn_receipts import IdentifiedRequest

GROW_AT = 1 / 2
REFUSE_AT = 3 / 4
WAIT_AT = 7 / 8
GROW_S = 5.0
"""Seconds between two attempts to enlarge the bucket."""
WARN_S = 600.0
CONCURRENT_ACCEPTS = 128


class AcceptanceSlots(asyncio.Semaphore):
    """Limits the requests that a node stores at once. Get it with `Bus.shared`.

    The writes for a whole burst would time out, be repeated, and delay the writes of the running turns.
    """

    def __init__(self, _bus: Bus) -> None:
        super().__init__(CONCURRENT_ACCEPTS)


class BucketUsage:
    """Measures the bucket of the journals, and enlarges it. Get it with `Bus.shared`."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._grown_at = -inf
        self._warned_at = -inf

    def warn(self, ctx: Context, refusal: Busy) -> None:
        """Log a refusal, at most every `WARN_S`."""
        if ctx.now() - self._warned_at >= WARN_S:
            self._warned_at = ctx.now()
            ctx.log.warning(str(refusal))

    async def share(self) -> float:
        """Return the used share of the bucket, from 0 to 1."""
        stream = stream_of(await self._bus.shared(JournalStore).bucket())
        now = self._bus.loop.time
        share = await stream.reserve.used_share(now())
        # With identities, the enroller enlarges the bucket.
        if share >= GROW_AT and makes_streams(stream.transport) and now() - self._grown_at >= GROW_S:
            self._grown_at = now()
            with suppress(AgentBusError):
                await grow_stream_if_half_full(stream.transport, stream.name, BUCKET_BYTES)
            share = await stream.reserve.used_share(inf)  # This forces a new read.
        return share


def held_limits_of(ctx: Context) -> tuple[int, ...]:
    """Return `Cause.held_limits` of the request of this context."""
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    return () if inbound is None else inbound.frame.cause(ctx._index).held_limits  # pyright: ignore[reportPrivateUsage]


def is_from_turn(ctx: Context) -> bool:
    """Return whether a durable turn has sent the request of this context."""
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    return inbound is not None and inbound.frame.cause(ctx._index).from_turn  # pyright: ignore[reportPrivateUsage]


async def admit_request(ctx: Context, identified: IdentifiedRequest | None = None) -> None:
    """Raise `Busy` if the request of this context must not become a new turn. A known request is always admitted."""
    usage = bus_of(ctx).shared(BucketUsage)
    if await usage.share() <= REFUSE_AT or is_from_turn(ctx):
        return
    if identified is None or not await identified.is_known():
        refusal = Busy(
            f"agent {ctx.me!r} accepts no new turn, because the bucket {BUCKET!r} is over three quarters full. "
            f"Try again when old journals have been removed, dismiss failed turns, or {_remedy(ctx)}"
        )
        usage.warn(ctx, refusal)
        raise refusal


async def admit_start(ctx: Context, asked: TurnAsked, journal: TurnJournal) -> None:
    """Raise `StorageFailed` if a turn has not started, and must wait in the log."""
    if not asked.from_turn and await bus_of(ctx).shared(BucketUsage).share() > WAIT_AT:
        replay = await journal.read()
        if not replay.event and replay.ended is None:
            raise StorageFailed(
                f"turn {asked.id} cannot start, because the bucket {BUCKET!r} is nearly full. Wait until old journals "
                f"have been removed, or {_remedy(ctx)}"
            )


def _remedy(ctx: Context) -> str:
    return f"enlarge the bucket with `{bus_of(ctx).subjects.command(f'cluster --max-bytes {BUCKET}=SIZE')}`."

"""Restore and save the profiles of a node's streams in the background, so that alarms never wait for storage.

A stream is restored after its first reading, and saved after each hour of readings, when it has news, and at a stop.
It is never saved before it was restored, because an outage of the storage would otherwise replace three weeks of
learning with an hour. A stream that is watched before its first reading gets a preview, to know when readings are due.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from math import inf

from ..._concurrency._tasks import cancel_and_wait, spawn
from ..._lowlevel import site_of
from ..._lowlevel.storage import UnconfirmedBucket
from ..._support._storage_defaults import default
from ...agents._handler_context import Context
from ...errors import AgentBusError, Conflict, Unauthorized
from ...storage import Bucket
from ._model import MAX_METRICS
from ._profile_index import EXPIRY_S, PLACES, ProfileIndex, ProfilePlace
from ._stored_profile import decode_profile, encode_profile
from ._stream import WatchedStream

BUCKET = "checkpoints"
BUCKET_BYTES = default(256 << 20)
SAVE_SLOTS = 3
"""A stream is saved when its timestamps have advanced by this many slots of the archive, which is an hour."""
PAUSE_S = 5.0
"""The least time between two saves, for programs that replay old readings quickly."""
RETRY_S, MAX_RETRY_S = 5.0, 600.0
STOP_S = 3.0
"""How long a stop waits for the last save."""
SOURCES = 3
"""How many profiles of a metric are tried, if the first ones are damaged or have expired."""
CONCURRENCY = 8
CLAIM_ATTEMPTS = 16
MAX_REMEMBERED = 10 * MAX_METRICS


@dataclass(slots=True)
class TrackedStream:
    """A stream and the state of its stored profile.

    Attributes:
        must_restore: Whether the stored profiles have yet to be read.
        has_preview: Whether they were read before the first reading.
        must_erase: Whether `watch` has discarded what may still be stored.
        restored_before: The stream's first slot when it was restored. It changes if a wrong clock is corrected.
        saved_slot: The stream's slot at the last save, or None if it has neither restored nor saved a profile.
        source: Another node's profile that was copied. That node may have saved its last hour only afterwards.
    """

    stream: WatchedStream
    must_restore: bool
    must_erase: bool = False
    is_watched: bool = True
    has_preview: bool = False
    restored_before: int | None = None
    saved_slot: int | None = None
    source: ProfilePlace | None = None

    @property
    def can_restore(self) -> bool:
        archive = self.stream.archive
        if self.must_restore:
            return bool(archive.lows) or not self.has_preview
        return self.restored_before not in (None, archive.first_own)

    @property
    def unsaved_slots(self) -> int:
        archive = self.stream.archive
        return abs(archive.slot - (archive.first_own if self.saved_slot is None else self.saved_slot))

    @property
    def is_worth_saving(self) -> bool:
        return not self.must_restore and (self.must_erase or self.has_profile)

    @property
    def has_profile(self) -> bool:
        return self.saved_slot is not None or self.unsaved_slots > 0 or self.stream.has_news

    @property
    def is_due(self) -> bool:
        return self.must_erase or not self.is_watched or self.unsaved_slots >= SAVE_SLOTS or self.stream.has_news


class ProfileStore:
    """The stored profiles of one `Alarms` agent."""

    def __init__(self) -> None:
        self._tracked: dict[str, TrackedStream] = {}
        self._unwatched: dict[str, None] = {}  # the metrics that this process has stopped watching, oldest first
        self._bucket: Bucket | None = None
        self._task: asyncio.Task[None] | None = None
        self._save_at = -inf
        self._retry_at = -inf
        self._retry_s = RETRY_S
        self._warnings: set[str] = set()

    def watch(self, metric: str, stream: WatchedStream) -> None:
        """Track a new stream. Only the first stream of a metric is restored."""
        if earlier := self._tracked.get(metric):
            must_erase = earlier.must_restore or earlier.is_worth_saving
        else:
            must_erase = metric in self._unwatched
        self._tracked[metric] = TrackedStream(stream, not earlier and not must_erase, must_erase)

    def unwatch(self, metric: str) -> None:
        """Stop tracking a stream after its next save, because programs often call `unwatch` just before they stop."""
        if (tracked := self._tracked.get(metric)) is None:
            return
        tracked.is_watched = False
        if not tracked.is_worth_saving or len(self._tracked) > MAX_METRICS:
            del self._tracked[metric]
        self._unwatched[metric] = None
        if len(self._unwatched) > MAX_REMEMBERED:
            del self._unwatched[next(iter(self._unwatched))]

    def poll(self, ctx: Context) -> None:
        """Start the reads and writes that are due."""
        now = ctx.now()
        if now < self._retry_at or (self._task is not None and not self._task.done()):
            return
        saves = False
        if now >= self._save_at:
            self._save_at = now + PAUSE_S
            saves = any(each.is_due for each in self._tracked.values())
        if saves or any(each.can_restore for each in self._tracked.values()):
            self._task = spawn(self._synchronize(ctx, saves=saves), f"{ctx.me}: profiles")

    async def close(self, ctx: Context) -> None:
        """Save all streams, unless the storage is unavailable."""
        await cancel_and_wait(self._task)
        try:
            if self._bucket is not None and ctx.transport.connected:
                async with asyncio.timeout(STOP_S):
                    await self._save(ctx, self._bucket, dict(self._tracked))
        except (AgentBusError, TimeoutError) as error:
            if not self._warnings:
                ctx.log.info("the last hour of the metrics' profiles was not stored", error=str(error) or "timeout")
        finally:
            self._bucket = None
            self._task = None
            self._save_at = self._retry_at = -inf

    async def _synchronize(self, ctx: Context, *, saves: bool) -> None:
        try:
            if self._bucket is None or self._retry_s > RETRY_S:  # The bucket may have been lost with its server.
                self._bucket = await UnconfirmedBucket.open(
                    ctx, BUCKET, max_bytes=BUCKET_BYTES, site=site_of(ctx.transport)
                )
            await self._restore(ctx, self._bucket)
            if saves:  # Streams that are almost due join in, so that they share one update of the index.
                due = {name: each for name, each in self._tracked.items() if each.is_due or each.unsaved_slots > 1}
                await self._save(ctx, self._bucket, due)
            self._retry_s = RETRY_S
        except AgentBusError as error:
            # The broker logs each refused attempt, so a missing permission ends the attempts.
            is_refused = isinstance(error, Unauthorized) and not error.retryable
            self._retry_at = inf if is_refused else ctx.now() + self._retry_s
            self._retry_s = min(2 * self._retry_s, MAX_RETRY_S)
            if is_refused:
                self._bucket = None
            if ctx.transport.connected:
                self._warn_once(
                    ctx,
                    "the profiles of metrics are not stored, so they are learned again after a restart",
                    error=str(error),
                    remedy=f"enable JetStream, and let this agent write the keys {ctx.me}.> of the bucket {BUCKET}",
                )

    async def _restore(self, ctx: Context, bucket: Bucket) -> None:
        waiting = {metric: each for metric, each in self._tracked.items() if each.can_restore}
        if not waiting:
            return
        index = await _read_index(ctx, bucket)

        async def restore(metric: str) -> None:
            tracked = waiting[metric]
            for place in index.sources(metric)[:SOURCES]:
                is_own = place == index.own(metric)
                data = await _read(ctx, bucket, place)
                if data and (profile := decode_profile(data, place.owner)):
                    if not tracked.stream.archive.lows:
                        tracked.stream.preview(profile, ctx.clock())
                        break
                    tracked.stream.restore(profile)
                    tracked.saved_slot = tracked.stream.archive.first_own
                    tracked.source = None if is_own else place
                    break
                if data:
                    ctx.log.info("a stored profile is unreadable, and is ignored", metric=metric)
                if is_own and data is not None:  # Another node's schedule is no substitute for an erased profile.
                    break
            tracked.has_preview = True
            if tracked.stream.archive.lows:
                tracked.must_restore = False
                tracked.restored_before = tracked.stream.archive.first_own

        await _for_each(waiting, restore)

    async def _save(self, ctx: Context, bucket: Bucket, streams: dict[str, TrackedStream]) -> None:
        streams = {metric: each for metric, each in streams.items() if each.is_worth_saving}
        if not streams:
            return

        async def complete(metric: str) -> None:
            tracked = streams[metric]
            if place := tracked.source:
                if profile := decode_profile(await _read(ctx, bucket, place) or b"", place.owner):
                    tracked.stream.restore(profile)
                tracked.source = None

        async def write(metric: str) -> None:
            tracked = streams[metric]
            profile = tracked.stream.profile() if tracked.has_profile else None
            tracked.stream.has_news = False
            if place := index.own(metric):
                data = encode_profile(profile, place.owner) if profile else b""
                await bucket.put(_key(ctx, place), data, ttl_s=EXPIRY_S)
            tracked.saved_slot = profile.slot if profile else None
            tracked.must_erase = False
            if not tracked.is_watched and self._tracked.get(metric) is tracked:
                del self._tracked[metric]

        await _for_each(streams, complete)
        index = await _claim(ctx, bucket, {metric: each.stream.archive.known_days for metric, each in streams.items()})
        await _for_each(streams, write)
        if unstored := [metric for metric in streams if not index.own(metric) and not index.sources(metric)]:
            remedy = f"watch at most {PLACES} different metrics in the fleet"
            self._warn_once(ctx, "there is no room to store a metric's profile", metric=unstored[0], remedy=remedy)

    def _warn_once(self, ctx: Context, text: str, **details: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            ctx.log.warning(text, **details)


def _key(ctx: Context, place: ProfilePlace | None = None) -> str:
    return f"{ctx.me}.profiles.{place.number:03}" if place else f"{ctx.me}.profiles.index"


async def _read(ctx: Context, bucket: Bucket, place: ProfilePlace | None = None) -> bytes | None:
    entry = await bucket.get(_key(ctx, place))
    return entry.value if entry else None


async def _read_index(ctx: Context, bucket: Bucket) -> ProfileIndex:
    return ProfileIndex(await _read(ctx, bucket), ctx.node, ctx.clock())


async def _claim(ctx: Context, bucket: Bucket, days: dict[str, int]) -> ProfileIndex:
    """Update the index by compare-and-set. The nodes of a fleet save at the same time, so conflicts are common."""
    attempt = 0
    while True:
        entry = await bucket.get(_key(ctx))
        revision = entry.revision if entry else await bucket.revision(_key(ctx))
        if entry is None and revision and await bucket.get(_key(ctx)):
            continue  # Another node has just created the index.
        index = ProfileIndex(entry.value if entry else None, ctx.node, ctx.clock())
        index.claim(days, {peer.node for peer in ctx.peers.alive()})
        try:
            if entry is None or index.encode() != entry.value:
                await bucket.update(_key(ctx), index.encode(), revision, ttl_s=EXPIRY_S)
        except Conflict:
            attempt += 1
            if attempt == CLAIM_ATTEMPTS:
                raise
            await asyncio.sleep(ctx.rng.uniform(0, 0.1 * attempt**2))
        else:
            return index


async def _for_each(metrics: Iterable[str], action: Callable[[str], Awaitable[None]]) -> None:
    """Run an action for several metrics at a time, and raise the first error."""
    remaining = iter(metrics)

    async def work() -> None:
        for metric in remaining:
            await action(metric)

    for outcome in await asyncio.gather(*(work() for _ in range(CONCURRENCY)), return_exceptions=True):
        if outcome is not None:
            raise outcome

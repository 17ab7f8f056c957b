"""Removes the journals of an agent's finished turns on a timer, whichever process or release has run them.

A list of finished turns would cost a write for each turn, and would miss the turns of a process that died. So each host
walks through the first values of the agent's journals in the order of their creation, and stays an hour behind the
present. A journal's last value shows whether and when the turn has ended. The walk starts again every hour, and then
finds the journals that it had to leave. The first host that reaches a journal hides it from the other hosts.

All ages are measured by the broker's clock, so a host with a wrong clock removes nothing early.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from heapq import heappop, heappush
from math import inf

from google.protobuf.message import DecodeError

from ..._concurrency._tasks import wait_for_event
from ...errors import AgentBusError, CheckpointInvalid, Conflict
from ...messaging._bus import Bus
from ...messaging._sites._site_placement import site_of
from ...transports._interface import Inspecting
from .._bucket_reserve import MARKER_BYTES
from .._key_value_bucket import Bucket, attach_bucket
from .._pending_write import Version
from .._store_access import get_confirmed, stream_of
from .._store_interface import Delete
from ._codec import KeptTurn, TurnReceipt, TurnRecord, decode
from ._journal_store import BUCKET, ENDED_S
from ._journal_values import FORGOTTEN_S, delete_values, number_of
from ._journal_writer import key_of
from ._kept_turns import RESULT_S, KeptTurns, kept_key
from ._machine import TurnEnded

SWEEP_S = 120.0
"""Seconds between two sweeps of one host."""
CONCURRENT_REMOVALS = 4
"""A stream accepts only 50 unfinished commits, and sessions need some of them."""


class JournalSweeper:
    """Removes the old journals of one agent while `run` is running."""

    def __init__(self, bus: Bus, agent: str) -> None:
        self._bus = bus
        self._agent = agent
        self._revision = 0  # of the last first value that this walk has passed
        self._walk_ends_s = -inf
        self._due: list[tuple[float, str]] = []  # a heap with the first keys of the journals that are due before that
        self._markers = 0  # the deletions since the last pause

    async def run(self) -> None:
        """Sweep until cancelled. The bucket is never created."""
        transport = self._bus.transport
        # Hosts that start together should not sweep together, and redelivered turns should find their journals first.
        delay_s = SWEEP_S * (0.5 + self._bus.epoch % 1000 / 2000)
        await wait_for_event(self._bus.shared(KeptTurns).has_measured, delay_s)
        while True:
            with suppress(AgentBusError):  # The next sweep continues the walk.
                await self.sweep(await attach_bucket(transport, self._bus.subjects.realm, BUCKET, site_of(transport)))
            await asyncio.sleep(SWEEP_S)

    async def sweep(self, bucket: Bucket) -> None:
        """Remove the journals that are due. Raises the errors of the storage."""
        now_s = await self._broker_time_s(bucket)
        if not 0 < self._walk_ends_s - now_s <= ENDED_S:
            self._revision = 0
            self._walk_ends_s = now_s + ENDED_S
            self._due.clear()
        self._markers = 0
        group: list[Version] = []
        try:
            async for first in self._candidates(bucket, now_s):
                group.append(first)
                if len(group) == CONCURRENT_REMOVALS:
                    await self._remove_due(bucket, group, now_s)
                    group = []
            await self._remove_due(bucket, group, now_s)
        except AgentBusError:
            for first in group:
                heappush(self._due, (now_s, first.entry.key))
            raise

    async def _broker_time_s(self, bucket: Bucket) -> float:
        transport = stream_of(bucket).transport
        reported_s = (await transport.stream_state(bucket.stream)).time_s if isinstance(transport, Inspecting) else 0
        return reported_s or self._bus.clock_us() / 1e6

    async def _candidates(self, bucket: Bucket, now_s: float) -> AsyncIterator[Version]:
        """Yield the first values of the journals that may be due."""
        stream = stream_of(bucket)
        while self._due and self._due[0][0] <= now_s:
            if first := await stream.latest(heappop(self._due)[1], confirmed=False):
                yield first
        pattern = f"{self._agent}.turns.*.0"
        while (first := await stream.first_after(pattern, self._revision)) and first.time_s + ENDED_S <= now_s:
            self._revision = first.entry.revision
            yield first

    async def _remove_due(self, bucket: Bucket, group: list[Version], now_s: float) -> None:
        removals = (self._remove_if_due(bucket, first, now_s) for first in group if not first.entry.deleted)
        for error in await asyncio.gather(*removals, return_exceptions=True):
            # After a conflict, another host was faster. A journal that cannot be read expires.
            if error is not None and not isinstance(error, Conflict | CheckpointInvalid | DecodeError):
                raise error
        # A deletion marker is larger than a small value, so a long sweep could fill the bucket.
        if self._markers * MARKER_BYTES > (stream_of(bucket).reserve.size or inf) / 2:
            self._markers = 0
            await asyncio.sleep(FORGOTTEN_S)

    async def _remove_if_due(self, bucket: Bucket, first: Version, now_s: float) -> None:
        key = first.entry.key.removesuffix(".0")
        request = TurnRecord.FromString(first.entry.value)
        if request.joined:
            if await bucket.get(f"{key_of(self._agent, request.joined)}.0") is None:
                await self._remove(bucket, first, 1, [])
            return
        last = await stream_of(bucket).newest(f"{key}.*")
        if last is None or last.entry.deleted:
            return
        end = next((entry for entry in decode(last.entry.value, key) if isinstance(entry, TurnEnded)), None)
        if end is None:
            return
        due_s = last.time_s + ENDED_S
        # A journal that was stored before agentbus 0.5.0 does not show whether its request had an id.
        is_id_unknown = not request.reader_inbox
        may_have_id = request.receipt_key or is_id_unknown
        kept = await bucket.get(kept_key(key)) if may_have_id else None
        if kept is not None:
            due_s = max(due_s, KeptTurn.FromString(kept.value).until_s)
        elif (is_id_unknown and end.failure) or await self._is_wanted(bucket, request, key, last):
            due_s = last.time_s + RESULT_S
        if due_s <= now_s:
            others = [] if kept is None else [Delete(kept.key, ttl_s=FORGOTTEN_S)]
            await self._remove(bucket, first, number_of(last.entry) + 1, others)
        elif due_s < self._walk_ends_s:
            heappush(self._due, (due_s, first.entry.key))

    async def _is_wanted(self, bucket: Bucket, request: TurnRecord, key: str, last: Version) -> bool:
        """Return whether a repeated request may need a journal that `KeptTurns` has not listed.

        `KeptTurns` rewrites the receipt when it decides. It never decides about a turn that has ended without its
        handler, or whose process has died just after the end.
        """
        if not request.receipt_key or (entry := await get_confirmed(bucket, request.receipt_key)) is None:
            return False
        receipt = TurnReceipt.FromString(entry.value)
        is_undecided = key == key_of(self._agent, receipt.turn) and entry.revision < last.entry.revision
        return is_undecided or key == key_of(self._agent, receipt.reopens)

    async def _remove(self, bucket: Bucket, first: Version, count: int, others: list[Delete]) -> None:
        # Without the revision, a slow host could remove a new turn that has the same chosen id.
        await delete_values(bucket, first.entry.key.removesuffix(".0"), count, first.entry.revision, others)
        self._markers += count

"""Removes the journals of an agent's finished turns on a timer, whichever process or release has run them.

A list of finished turns would cost a write for each turn, and would miss the turns of a process that died. So each host
walks through the first values of the agent's journals in the order of their creation, and stays an hour behind the
present. A journal's last value shows whether and when the turn has ended. A second walk stays a day behind, starts
again every hour, and finds the journals that the first walk has left. The first host that reaches a journal hides it
from the other hosts.

Nothing of a turn expires by itself, so an unfinished turn outlasts any downtime. The sweeper therefore also removes the
receipts of turns, and what a process has left behind when it died while it accepted a turn.

All ages are measured by the broker's clock, so a host with a wrong clock removes nothing early.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from heapq import heappop, heappush
from math import inf

from google.protobuf.message import DecodeError

from ..errors import AgentBusError, CheckpointInvalid, Conflict
from ..messaging._bus import Bus
from ..messaging._durable._durable_streams import log_spec
from ..messaging._encoding._serialization import full_name
from ..messaging._sites._site_placement import site_of
from ..storage._bucket_reserve import MARKER_BYTES
from ..storage._key_value_bucket import Bucket, attach_bucket
from ..storage._pending_write import Version
from ..storage._store_access import get_confirmed, read_confirmed, stream_of
from ..storage._store_interface import Delete, Entry
from ..transports._interface import Inspecting, StreamLimits
from ._addresses import turn_digest, turn_topic
from ._admission import WAIT_AT
from ._codec import TurnAsked, TurnReceipt, TurnRecord, decode
from ._detached_requests import requests_key
from ._failed_turns import read_failed
from ._journal_feed import JournalFeeds
from ._journal_store import BUCKET, ENDED_S
from ._journal_values import FORGOTTEN_S, delete_values, number_of
from ._journal_writer import key_of
from ._machine import TurnEnded

RESULT_S = 86400.0
"""Seconds for which a journal is kept after its end if the turn's request has an id."""
SWEEP_S = 120.0
"""Seconds between two sweeps of one host."""
EARLY_AT = 1 / 8
"""From this share of the bucket on, a host sweeps when it starts, because it may end before its first regular sweep."""
CONCURRENT_REMOVALS = 4
"""A stream accepts only 50 unfinished commits, and sessions need some of them."""


class JournalSweeper:
    """Removes the old journals of one agent while `run` is running."""

    def __init__(self, bus: Bus, agent: str) -> None:
        self._bus = bus
        self._agent = agent
        self._revisions = {RESULT_S: 0, ENDED_S: 0}  # by a walk's distance, the last first value that it has passed
        self._walk_ends_s = -inf
        self._due: list[tuple[float, str]] = []  # a heap with the first keys of the journals that are due soon
        self._markers = 0  # the deletions since the last pause
        self._spares_failures = False  # whether a failed turn may still have to be listed from its journal

    async def run(self) -> None:
        """Sweep until cancelled. The bucket is never created."""
        with suppress(AgentBusError):
            bucket = await self._bucket()
            if await self._used_share(bucket) >= EARLY_AT:
                await self.sweep(bucket, is_early=True)
        # Hosts that start together should not sweep together, and redelivered turns should find their journals first.
        await asyncio.sleep(SWEEP_S * (0.5 + self._bus.epoch % 1000 / 2000))
        while True:
            with suppress(AgentBusError):  # The next sweep continues the walk.
                await self.sweep(await self._bucket())
            await asyncio.sleep(SWEEP_S)

    async def _bucket(self) -> Bucket:
        transport = self._bus.transport
        return await attach_bucket(transport, self._bus.subjects.realm, BUCKET, site_of(transport))

    async def _used_share(self, bucket: Bucket) -> float:
        return await stream_of(bucket).reserve.used_share(self._bus.loop.time())

    async def sweep(self, bucket: Bucket, *, is_early: bool = False) -> None:
        """Remove the journals that are due. Raises the errors of the storage."""
        now_s = await self._broker_time_s(bucket)
        self._spares_failures = is_early or await self._used_share(bucket) > WAIT_AT
        if not 0 < self._walk_ends_s - now_s <= ENDED_S:
            await self._remove_stray_requests(bucket, now_s)
            self._revisions[RESULT_S] = 0
            self._walk_ends_s = now_s + ENDED_S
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
        for age_s in self._revisions:
            revision = max(self._revisions[RESULT_S], self._revisions[age_s])
            while (first := await stream.first_after(pattern, revision)) and first.time_s + age_s <= now_s:
                revision = self._revisions[age_s] = first.entry.revision
                yield first

    async def _remove_due(self, bucket: Bucket, group: list[Version], now_s: float) -> None:
        removals = (self._remove_if_due(bucket, first, now_s) for first in group if not first.entry.deleted)
        for error in await asyncio.gather(*removals, return_exceptions=True):
            # After a conflict, another host was faster. A journal that cannot be read stays.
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
                await self._remove(bucket, first, 1, None)
            return
        last = await stream_of(bucket).newest(f"{key}.*")
        if last is None or last.entry.deleted:
            return
        end = next((entry for entry in decode(last.entry.value, key) if isinstance(entry, TurnEnded)), None)
        if end is None:
            if not number_of(last.entry) and await self._was_never_accepted(bucket, first, now_s):
                _, receipt = await self._receipt(bucket, request, key)
                if receipt is None or not await self._has_submitted_event(TurnReceipt.FromString(receipt.value)):
                    await self._remove(bucket, first, 1, receipt)
            return
        is_wanted, receipt = await self._receipt(bucket, request, key)
        if end.failure and (self._spares_failures or (receipt and await read_failed(bucket, self._agent, request.id))):
            return  # A repeated request must reopen a listed turn, instead of starting it over.
        # A journal that was stored before agentbus 0.5.0 does not show whether its request had an id.
        due_s = last.time_s + (RESULT_S if is_wanted or not request.reader_inbox else ENDED_S)
        if due_s <= now_s:
            await self._remove(bucket, first, number_of(last.entry) + 1, receipt)
        elif due_s < now_s + ENDED_S:
            heappush(self._due, (due_s, first.entry.key))

    async def _receipt(self, bucket: Bucket, request: TurnRecord, key: str) -> tuple[bool, Entry | None]:
        """Return whether a repeated request needs a journal, and the receipt that names it."""
        if not request.receipt_key or (entry := await get_confirmed(bucket, request.receipt_key)) is None:
            return False, None
        receipt = TurnReceipt.FromString(entry.value)
        if key == key_of(self._agent, receipt.turn):
            return not receipt.is_brief, entry
        return key == key_of(self._agent, receipt.reopens), None

    async def _was_never_accepted(self, bucket: Bucket, first: Version, now_s: float) -> bool:
        """Return whether the log lacks the event of a journal that has only its first value. See `_lost_journals`."""
        key = first.entry.key.removesuffix(".0")
        accepted_by_s = first.time_s + RESULT_S
        if now_s < accepted_by_s or await get_confirmed(bucket, f"{key}.1"):
            return False
        request = await stream_of(bucket).newest(f"{requests_key(key)}.>")
        if request is not None and not request.entry.deleted:  # A dead letter would need it.
            return False
        subjects = self._bus.subjects
        events = f"{subjects.durable(full_name(TurnAsked), self._agent)}.*"
        oldest = await self._bus.transport.after(log_spec(subjects.realm, StreamLimits()).name, events, 0)
        return oldest is None or oldest.time_s > accepted_by_s

    async def _has_submitted_event(self, receipt: TurnReceipt) -> bool:
        if not receipt.is_submitted:
            return False
        subjects = self._bus.subjects
        topic = turn_topic(self._agent, receipt.behavior, turn_digest(receipt.request_id, receipt.owner))
        log = log_spec(subjects.realm, StreamLimits()).name
        return await self._bus.transport.last(log, subjects.durable(full_name(TurnAsked), topic)) is not None

    async def _remove_stray_requests(self, bucket: Bucket, now_s: float) -> None:
        """Remove the detached requests that have outlived their journals."""
        stream = stream_of(bucket)
        pattern = f"{self._agent}.requests.*.*.*.*"
        revision = 0
        while (part := await stream.first_after(pattern, revision)) and part.time_s + ENDED_S <= now_s:
            revision = part.entry.revision
            if await get_confirmed(bucket, f"{self._agent}.turns.{part.entry.key.split('.')[2]}.0") is None:
                await bucket.commit([Delete(part.entry.key, ttl_s=FORGOTTEN_S)])

    async def _remove(self, bucket: Bucket, first: Version, count: int, receipt: Entry | None) -> None:
        others: list[Delete] = []
        if receipt is not None:
            await self._expire_submission(bucket, receipt)
            others.append(Delete(receipt.key, receipt.revision, ttl_s=FORGOTTEN_S))
        # Without the revision, a slow host could remove a journal that a repeated request has renewed.
        await delete_values(bucket, first.entry.key.removesuffix(".0"), count, first.entry.revision, others)
        self._markers += count

    async def _expire_submission(self, bucket: Bucket, entry: Entry) -> None:
        """Free the id of a submitted turn before its receipt is deleted. Raises `Conflict`."""

        async def is_unchanged() -> bool:
            return (await read_confirmed(bucket, entry.key))[0] == entry.revision

        if (receipt := TurnReceipt.FromString(entry.value)).is_submitted:
            from ._submitted_events import SubmittedEvents

            port = self._bus.shared(JournalFeeds).ports[self._agent]
            await self._bus.shared(SubmittedEvents).expire(port, receipt, is_unchanged)

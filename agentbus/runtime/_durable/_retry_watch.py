"""Reports the events that the log drops while they wait for a retry. `PendingRetries` decides which those are.

The subscribers' record is the newest message of ``{realm}.seen.*.retries.CONSUMER``. A node replaces it by
compare-and-set before it reports a loss, so that only one node reports it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context

from ..._concurrency._tasks import cancel, spawn
from ...errors import AgentBusError, Conflict
from ...messaging._bus import Bus
from ...messaging._durable._durable_stream_monitor import FIRST_CHECK_S
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._durable._loss_detection import Loss
from ...messaging._durable._pending_retries import PendingRetries, RetryRecord
from ...transports._interface import Inspecting, Job, StreamState
from ...transports._stream_specs import DetailedPosition
from ...transports._unguessable_ids import unguessable_id

CHECK_S, QUIET_S = 3.0, 30.0
"""Seconds between two checks while events come and go, and while the same events only wait or fail again."""
SOON_S = 0.25
"""Seconds until the first check of a series. A kill can hide the events that were returned since the last check."""
TRIES = 8
"""The maximum number of attempts of a check that conflicts with other nodes' writes."""


class RetryWatch:
    """Watches the retries of one consumer on one node. Implements `Consumption`.

    Args:
        report: Receives each loss.
    """

    def __init__(
        self, bus: Bus, streams: DurableStreams, consumer: str, report: Callable[[StreamState, Loss], None]
    ) -> None:
        self._bus = bus
        self._streams = streams
        self._consumer = consumer
        self._report = report
        self.pending = PendingRetries()
        self._checking = asyncio.Lock()
        self._first = 1  # the log's oldest event at the last call of `log_changed`
        self._is_stale = False  # whether the log has dropped events since the last check
        self._task: asyncio.Task[None] | None = None
        self._subscribers = 0

    async def begin(self) -> None:
        """Report what was lost while no subscriber ran. Call this before consuming."""
        with suppress(AgentBusError, TimeoutError):
            async with asyncio.timeout(FIRST_CHECK_S):
                await self._check()
        self._subscribers += 1
        self._keep_checking()

    def stop(self) -> None:
        """See `Consumption.stop`."""
        self._subscribers -= 1
        if self._subscribers <= 0:
            self._subscribers = 0
            cancel(self._task)
            self._task = None

    def delivered(self, job: Job) -> None:
        """Note that an event has arrived."""
        self.pending.received += 1
        if job.attempt > 1:
            self.pending.note(job.sequence, None)
            self._keep_checking()

    def returned(self, job: Job, delay_s: float) -> None:
        """Note that an event will be delivered again after a delay."""
        self.pending.note(job.sequence, self._now_s() + delay_s)
        self._keep_checking()

    def log_changed(self, state: StreamState) -> None:
        """Check soon if the log has dropped events, which a stopped node may have left waiting."""
        if state.first > self._first:
            self._is_stale = True
            self._keep_checking()
        self._first = state.first

    async def flush(self) -> None:
        """Check the waiting events, and store them."""
        if self._has_work():
            with suppress(AgentBusError):  # The next check tries again.
                await self._check()

    def _now_s(self) -> float:
        return self._bus.clock_us() / 1e6

    def _has_work(self) -> bool:
        return bool(self._is_stale or self.pending.changes or self.pending.record.due_s)

    def _keep_checking(self) -> None:
        if self._subscribers and self._has_work() and (self._task is None or self._task.done()):
            self._task = spawn(self._run(), f"{self._consumer}: retries", context=Context())

    async def _run(self) -> None:
        pending, received, quiet_until_s = self.pending, -1, 0.0
        await asyncio.sleep(SOON_S)
        while self._has_work():
            is_busy = pending.received - received > len(pending.changes)
            if is_busy or self._is_stale or pending.alters_members() or self._now_s() >= quiet_until_s:
                received, quiet_until_s = pending.received, self._now_s() + QUIET_S
                await self.flush()
            await asyncio.sleep(CHECK_S)

    async def _check(self) -> None:
        if isinstance(transport := self._bus.transport, Inspecting):
            async with self._checking:
                self._is_stale = False
                for _ in range(TRIES):
                    with suppress(Conflict):
                        await self._merge(transport)
                        return

    async def _merge(self, transport: Inspecting) -> None:
        position = await transport.consumer_position(self._streams.log, self._consumer)
        received = self.pending.received
        if not isinstance(position, DetailedPosition):
            return
        state = await transport.stream_state(self._streams.log)
        if state.first <= 1 and not position.unsettled and not self._has_work():
            return
        stored, revision = await self._load()
        position.deliveries += self.pending.received - received
        check = self.pending.check(stored, position, state.first, self._now_s())
        is_stored = True
        if check.at_most or check.record.is_news(stored):
            is_stored = await self._store(check.record, revision)
        self.pending.finish(check, is_stored=is_stored)
        if check.at_most:
            self._report(state, Loss(check.certain, check.at_most))

    def _subject(self, node: str) -> str:
        return f"{self._bus.subjects.realm}.seen.{node}.retries.{self._consumer}"

    async def _load(self) -> tuple[RetryRecord, int]:
        """Return the record and its revision, or else the last known record and 0."""
        with suppress(AgentBusError):  # The stream may not exist yet.
            if stored := await self._bus.transport.last(self._streams.seen, self._subject("*")):
                return RetryRecord.decode(stored.body), stored.sequence
        return self.pending.record, 0

    async def _store(self, record: RetryRecord, revision: int) -> bool:
        """Return whether the record was stored, because a full stream must not hide a loss. Raises `Conflict`."""
        bus = self._bus
        subject = self._subject(bus.node)
        message_id = unguessable_id(f"{subject}:{bus.epoch:x}:{revision}:{bus.clock_us()}")
        try:
            await self._streams.ensure_seen()
            await bus.transport.store(
                subject, record.encode(), message_id=message_id, expected=revision, among=self._subject("*")
            )
        except Conflict:
            raise
        except AgentBusError:
            return False
        return True


class RetryWatches:
    """The watches of one node, by consumer: ``bus.shared(RetryWatches)``."""

    def __init__(self, bus: Bus) -> None:
        self._transport = bus.transport
        self.of: dict[str, RetryWatch] = {}

    async def aclose(self) -> None:
        """Store the events that the stopped agents have left waiting."""
        if self._transport.connected:
            await asyncio.gather(*(watch.flush() for watch in self.of.values()))

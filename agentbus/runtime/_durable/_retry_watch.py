"""Reports the events that the log drops while they wait for a retry. `PendingRetries` decides which those are.

The subscriber may be down by then. The waiting events are therefore stored in ``{realm}.seen.{node}.retries.CONSUMER``,
together with the consumer's number of deliveries. If the next subscriber finds that number unchanged, nobody can have
handled them. The record also lists the latest losses, so that a second node does not report them again.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context

from ..._concurrency._tasks import cancel, spawn
from ...errors import AgentBusError
from ...messaging._bus import Bus
from ...messaging._durable._durable_stream_monitor import FIRST_CHECK_S
from ...messaging._durable._durable_streams import DurableStreams
from ...messaging._durable._loss_detection import Loss
from ...messaging._durable._pending_retries import PendingRetries
from ...transports._interface import Inspecting, Job, StreamState
from ...transports._stream_specs import DetailedPosition
from ...transports._unguessable_ids import unguessable_id

CHECK_S, QUIET_S = 3.0, 30.0
"""Seconds between two checks while events arrive or a retry is due, and while events only wait."""
MAX_STORED = 1024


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
        self._stored: tuple[int, list[int]] | None = None  # the stored record, unless it is empty
        self._task: asyncio.Task[None] | None = None
        self._subscribers = 0
        self._reported: list[int] = []

    async def begin(self) -> None:
        """Report what was lost while no subscriber ran. Call this before consuming."""
        with suppress(AgentBusError, TimeoutError):
            async with asyncio.timeout(FIRST_CHECK_S):
                await self._check(load=not self._subscribers)
        self._subscribers += 1
        self._keep_checking()

    def stop(self) -> None:
        """See `Consumption.stop`."""
        self._subscribers -= 1
        if self._subscribers <= 0:
            self._subscribers = 0
            cancel(self._task)
            self._task = None

    def returned(self, job: Job, delay_s: float) -> None:
        """Note that an event will be delivered again after a delay."""
        self.pending.add(job.sequence, self._bus.loop.time() + delay_s)
        self._keep_checking()

    async def flush(self) -> None:
        """Check the waiting events, and store them."""
        if self.pending.due_s or self._stored:
            with suppress(AgentBusError):  # The next check tries again.
                await self._check()

    def _keep_checking(self) -> None:
        if self._subscribers and self.pending.due_s and (self._task is None or self._task.done()):
            self._task = spawn(self._run(), f"{self._consumer}: retries", context=Context())

    async def _run(self) -> None:
        pending, received, quiet_until_s = self.pending, -1, 0.0
        while pending.due_s or self._stored:
            await asyncio.sleep(CHECK_S)
            now_s = self._bus.loop.time()
            if received != pending.received or min([quiet_until_s, *pending.due_s.values()]) <= now_s + CHECK_S:
                received, quiet_until_s = pending.received, now_s + QUIET_S
                await self.flush()

    async def _check(self, *, load: bool = False) -> None:
        transport = self._bus.transport
        if not isinstance(transport, Inspecting):
            return
        position = await transport.consumer_position(self._streams.log, self._consumer)
        received = self.pending.received
        if not isinstance(position, DetailedPosition):
            return
        state = await transport.stream_state(self._streams.log)
        if (load and (state.first > 1 or position.unsettled)) or self._before(state.first):
            await self._load(position.deliveries, adopt=load)
        dropped = self._before(state.first)
        position.deliveries += self.pending.received - received
        loss = Loss(*self.pending.check(position, state.first, self._bus.loop.time()))
        if loss.at_most:
            self._report(state, loss)
        await self._store(position.deliveries, self.pending.surely_waiting()[:MAX_STORED], dropped)

    def _before(self, first: int) -> list[int]:
        return [sequence for sequence in self.pending.due_s if sequence < first]

    def _subject(self, node: str) -> str:
        return f"{self._bus.subjects.realm}.seen.{node}.retries.{self._consumer}"

    async def _load(self, deliveries: int, *, adopt: bool) -> None:
        with suppress(AgentBusError, ValueError, TypeError, OverflowError):  # Any member can write here.
            if stored := await self._bus.transport.last(self._streams.seen, self._subject("*")):
                count, sequences, reported = json.loads(stored.body)
                self._reported = [int(each) for each in reported]
                for sequence in self._reported:
                    self.pending.due_s.pop(sequence, None)
                if adopt and count == deliveries and sequences:
                    self._stored = deliveries, [int(each) for each in sequences]
                    self.pending.adopt(self._stored[1], deliveries, self._bus.loop.time())

    async def _store(self, deliveries: int, sequences: list[int], dropped: list[int]) -> None:
        self._reported = [*self._reported, *dropped][-MAX_STORED:]
        bus, record = self._bus, (deliveries, sequences) if sequences else None
        if record != self._stored:
            await self._streams.ensure_seen()
            message_id = unguessable_id(f"retries:{bus.node}:{bus.epoch:x}:{self._consumer}:{bus.clock_us()}")
            body = json.dumps([deliveries, sequences, self._reported]).encode()
            await bus.transport.store(self._subject(bus.node), body, message_id=message_id)
            self._stored = record


class RetryWatches:
    """The watches of one node, by consumer: ``bus.shared(RetryWatches)``."""

    def __init__(self, bus: Bus) -> None:
        self._transport = bus.transport
        self.of: dict[str, RetryWatch] = {}

    async def aclose(self) -> None:
        """Store the events that the stopped agents have left waiting."""
        if self._transport.connected:
            await asyncio.gather(*(watch.flush() for watch in self.of.values()))

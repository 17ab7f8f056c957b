"""The worker of a durable `@on`: at least once, acknowledged after the handler returns.

What happens to a delivery::

    the handler returns       the event is acknowledged
    the handler raises        it is tried again later, or becomes a dead letter after the last attempt
    the handler is cancelled  it is tried again at once: a stop or a restart is not the event's fault
    it can't be read          it becomes a dead letter at once
    it raises `Superseded`    nothing: another member has got the event meanwhile, and settles it

`messaging._retry_policy` decides what counts as an attempt, and when there is no further one. A process that
dies settles
nothing, so its events are delivered again. While an event waits or is handled here, the worker reports progress to the
stream, so that no other member gets it.

By default nothing is stored about a first attempt, which saves a write for nearly every event. The number of the
delivery then shows the next process that there was one. From the second delivery on, an attempt is stored before its
handler begins. If the handler kills the process, the next process still knows of it.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Collection, Coroutine, Hashable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ..agents._behavior_specs import OnSpec
from ..agents._context import Context
from ..agents._host_protocols import AgentView
from ..agents._middleware import Handler
from ..errors import (
    AgentBusError,
    ContentFailed,
    HandlerFailed,
    PayloadTooLarge,
    SchemaMismatch,
    StorageFailed,
    Unauthorized,
)
from ..messaging._attempt_store import AttemptStore
from ..messaging._dead_letters import bury
from ..messaging._inbound_message import Inbound
from ..messaging._large_receive import LargeJob
from ..messaging._large_send import SLOWEST
from ..messaging._retry_policy import Attempts, RetryPolicy
from ..messaging._serialization import LARGE_TYPE, full_name
from ..transports._interface import Job, identity_of
from ._behavior_worker import SLICE_S, BehaviorWorker
from ._task_errors import failure_of

MAX_IN_FLIGHT = 256
"""Jobs a worker holds at most, waiting or running, when its mailbox allows more."""
TRANSFER_S = 5.0
"""Seconds within which a dead letter must have been stored; that of a large event may take longer."""
SETTLED = 16384
"""Events that are remembered after they were settled, at least; at most twice as many."""
EXCUSE_S = 1.0
"""Seconds for noting that a handler was cut off."""


_FIRST = Attempts(begun=1, charged=1)
"""The first attempt by default: nothing is noted of it unless it fails."""


class Superseded(Exception):
    """Raised by a handler whose event another member handles now: this process had stood still."""


class DurableWorker(BehaviorWorker):
    """Runs a durable `@on`, once `begin` has said which consumer feeds it."""

    __slots__ = (
        "_attempts",
        "_consumer",
        "_first",
        "_held",
        "_notes",
        "_patience",
        "_reported_s",
        "_settled",
        "_settled_before",
        "_watching",
        "on_spec",
    )

    def __init__(self, host: AgentView, spec: OnSpec, handler: Handler) -> None:
        super().__init__(host, spec, handler)
        self.on_spec = spec
        self._patience = RetryPolicy(spec.max_deliver, spec.exact)
        self._first = (1, self._patience.spent(_FIRST))
        self._attempts: AttemptStore | None = None
        self._consumer = ""
        self._held: dict[Hashable, Job] = {}
        self._settled: set[Hashable] = set()
        self._settled_before: set[Hashable] = set()
        self._watching = False
        self._reported_s = 0.0  # the last report of progress
        self._notes: set[asyncio.Task[None]] = set()  # return events whose handlers were cut off

    def begin(self, consumer: str, attempts: AttemptStore) -> None:
        """Jobs will come from that consumer."""
        self._consumer, self._attempts = consumer, attempts

    @property
    def max_in_flight(self) -> int:
        """Jobs to pull at most."""
        return min(MAX_IN_FLIGHT, self.spec.mailbox)

    def offer(self, inbound: Inbound) -> None:
        job = _job(inbound)
        known = identity_of(job)
        # The stream delivers an event again if a report of progress, or the acknowledgement, did not arrive in time.
        if known in self._held:
            self._let_go(self.host.port.bus.loop.time())
            if known in self._held:
                return
        if known in self._settled or known in self._settled_before:
            job.ack()
            return
        if not self._watching:
            self._watch()
        self._held[known] = job
        admitted = self.let_in(inbound)
        if admitted is not None:
            self.take_in(admitted)

    def refuse_unsigned(self, inbound: Inbound) -> None:
        job = _job(inbound)
        self._held.pop(identity_of(job), None)
        self.give_up_unread(job, Unauthorized(f"{self.host.name}.{self.spec.name} takes only what is signed"))

    def expire(self) -> None:
        """Reports progress for all events that this worker holds; called by the node's deadlines."""
        self._watching = False
        self._let_go(self.host.port.bus.loop.time())
        for job in self._held.values():
            job.progress()
        if self._held:
            self._watch()

    def _watch(self) -> None:
        self._watching = True
        bus = self.host.port.bus
        self._reported_s = bus.loop.time()
        bus.deadlines.add(self, self._reported_s + self.on_spec.ack_wait_s / 3)

    def _let_go(self, now: float) -> None:
        """Forgets the events that waited here while this process stood still for so long that others may have got them.
        The stream delivers those again that nobody has settled."""
        lapsed_s = now - self.on_spec.ack_wait_s
        if self._reported_s >= lapsed_s:
            return
        self._reported_s = now
        waiting = [self.mailbox.take()[0] for _ in range(self.mailbox.size)]
        for inbound in waiting:
            if inbound.received_s >= lapsed_s:
                self.mailbox.put(inbound)
            else:
                self._held.pop(identity_of(_job(inbound)), None)
                self.counters.dropped += 1

    def reject(self, inbound: Inbound, places: range, why: str) -> None:
        super().reject(inbound, places, why)
        self._retry(_job(inbound), 0.0)

    async def _run(self, context: contextvars.Context) -> None:
        host, mailbox, counters, time = self.host, self.mailbox, self.counters, self.host.port.bus.loop.time
        clean = context.copy()
        start = now = time()
        while host.running:
            if self._reported_s < now - self.on_spec.ack_wait_s:  # as in `_let_go`, without a call for each event
                self._let_go(now)
            if not mailbox.size:
                await asyncio.sleep(0)  # the stream's next event is often there by then, and needs no new task
                if not (mailbox.size and host.running):
                    return
                now = time()
            inbound, _ = mailbox.take()
            began, job = now, _job(inbound)
            known = identity_of(job)
            try:
                await self._handle(inbound, job, known)
            finally:
                self._held.pop(known, None)
                now = time()
                counters.busy_s += now - began
            if not self.contexts.unchanged(context, clean):
                return
            if now - start > SLICE_S:
                await asyncio.sleep(0)
                start = now = time()

    async def _handle(self, inbound: Inbound, job: Job, known: Hashable) -> None:
        """Handles an event and settles it. `known`: its identity."""
        if inbound.frame.type == LARGE_TYPE:
            whole = await self._whole(inbound, job)
            if whole is None:
                return
            inbound, job = whole, _job(whole)
        try:
            message = self.parse(inbound, 0)
        except SchemaMismatch as error:
            await self._give_up(job, error, 0)
            return
        # The attempt is counted before its handler begins: see the module's text.
        attempts: Attempts | None = _FIRST
        attempt = self._first
        if job.attempt > 1 or self.on_spec.exact:
            attempts = await self._next_attempt(job)
            if attempts is None:
                return
            # The first delivery may have reached a handler of another process, so a second one counts as a further
            # attempt.
            attempt = max(attempts.begun, min(job.attempt, 2)), self._patience.spent(attempts)
        context = Context(self.host, inbound, 0, attempt)
        try:
            await self.handler(message, context)
        except Superseded:
            self.counters.dropped += 1
        except BaseException as raised:
            error = failure_of(raised)
            if error is None:  # this worker is being cancelled
                self.counters.dropped += 1
                self._cut_off(job, attempts)
                raise
            await self._failed(job, error, attempts)
        else:
            job.ack()
            self._settle(known)
            if attempts is not _FIRST:
                self._log.forget(job)
            self.counters.handled += 1

    async def _whole(self, inbound: Inbound, job: Job) -> Inbound | None:
        """An event that is larger than the broker takes, with its content; None if the job was settled."""
        arrivals = self.host.port.bus.arrivals
        assert arrivals is not None  # else it was refused
        try:
            return await arrivals.stored(inbound, full_name(self.spec.type))
        except (ContentFailed, SchemaMismatch, PayloadTooLarge) as error:
            await self._give_up(job, error, 0)
        except AgentBusError as error:
            self._retry(job, self.on_spec.backoff.delay_s(job.attempt))
            self.host.failed(self.spec.name, StorageFailed(f"the content of an event was not read: {error}"))
        except asyncio.CancelledError:
            self._retry(job, 0.0)
            raise
        return None

    # -- attempts --------------------------------------------------------------------------------------------------

    @property
    def _log(self) -> AttemptStore:
        assert self._attempts is not None
        return self._attempts

    def _now_s(self) -> float:
        return self.host.port.bus.clock_us() / 1e6

    async def _next_attempt(self, job: Job) -> Attempts | None:
        """The attempt that begins now, noted for the next process; None: the job was settled."""
        before: Attempts | None = None
        try:
            before = await self._log.of(job, self.on_spec.max_deliver)
            attempts = before.next(self._now_s())
            if not self._patience.spent(before):
                await self._log.save(job, attempts)
        except AgentBusError as error:
            # Without the entry the attempt would not count, and a handler that kills its process would run for ever.
            self._retry(job, self.on_spec.backoff.delay_s(job.attempt))
            self.host.failed(self.spec.name, StorageFailed(f"an attempt was put off, as it can't be noted: {error}"))
            return None
        except asyncio.CancelledError:
            # A restart came before the handler began. The new entry may be stored already, so the old one replaces it.
            if before is not None:
                self._excuse(job, before)
            else:
                self._retry(job, 0.0)
            raise
        # If the last attempt had come to an end, it would have settled the event.
        if self._patience.spent(before):
            text = f"attempt {before.begun} did not come to an end: its process died, or was cut off"
            await self._give_up(job, HandlerFailed(text, error_type="Lost"), before.begun)
            return None
        return attempts

    def _cut_off(self, job: Job, attempts: Attempts) -> None:
        """The handler was cancelled, by a stop or a restart: that is no failure of the event."""
        # A first attempt is not stored, and `exact` charges every attempt.
        if job.attempt > 1 and not self.on_spec.exact:
            self._excuse(job, attempts.excused())
        else:
            self._retry(job, 0.0)

    def after_handlers(self) -> Collection[asyncio.Task[None]]:
        return self._notes

    def _excuse(self, job: Job, attempts: Attempts) -> None:
        """Notes that the attempt does not count, if that is soon done, and returns the event."""

        async def note() -> None:
            try:
                with suppress(AgentBusError, TimeoutError):
                    async with asyncio.timeout(EXCUSE_S):
                        await self._log.save(job, attempts)
            finally:
                self._retry(job, 0.0)

        loop = self.host.port.bus.loop
        task = loop.create_task(note(), name=f"{self.spec.name}: cut off", context=self.contexts.fresh())
        self._notes.add(task)
        task.add_done_callback(self._notes.discard)

    async def _failed(self, job: Job, error: Exception, attempts: Attempts) -> None:
        """The handler raised: the event is tried again, later, or kept with the dead letters."""
        if isinstance(error, AgentBusError):
            self.counters.refused += 1
        else:
            self.counters.failed += 1
        now_s = self._now_s()
        if attempts is _FIRST:  # which has no time
            attempts = Attempts().next(now_s)
        known = self._patience.after(attempts, error, now_s)
        if known is None:
            await self._give_up(job, error, attempts.begun)
        else:
            # Nothing is stored yet about a first attempt; about a later one, that it is charged.
            try:
                if known != attempts or (job.attempt == 1 and not self.on_spec.exact):
                    with suppress(AgentBusError):  # then this attempt is forgotten
                        await self._log.save(job, known)
            finally:  # also when another failure restarts the agent meanwhile
                self._retry(job, self.on_spec.backoff.delay_s(attempts.begun))
        self.failed(error)

    def put_off(self, job: Job, error: Unauthorized) -> None:
        """Tries an event again later that cannot be verified now. This is not an attempt."""
        self.aside(self._put_off(job, error))

    async def _put_off(self, job: Job, error: Unauthorized) -> None:
        with suppress(AgentBusError):
            known, now_s = await self._log.of(job, self.on_spec.max_deliver), self._now_s()
            if not known.patient(now_s):
                await self._give_up(job, error, known.begun)
                return
            if not known.first_s:  # from now on there is an end to waiting
                await self._log.save(job, replace(known, first_s=now_s))
        self._retry(job, self.on_spec.backoff.delay_s(job.attempt))

    def _retry(self, job: Job, delay_s: float) -> None:
        self._held.pop(identity_of(job), None)
        job.retry(delay_s)

    def _settle(self, known: Hashable) -> None:
        """Remembers that the event is over: its acknowledgement may be lost with a link or a broker."""
        if len(self._settled) >= SETTLED:
            self._settled_before, self._settled = self._settled, set()
        self._settled.add(known)

    def lost(self, count: int) -> None:
        """The log's limits have dropped events before they came here."""
        self.counters.lost += count

    # -- dead letters ----------------------------------------------------------------------------------------------

    def give_up_unread(self, job: Job, error: Exception) -> None:
        """Stores an event as a dead letter that can't be read, and so never comes to a handler."""
        self.counters.received += 1
        if isinstance(error, Unauthorized):
            self.counters.refused += 1
        else:
            self.malformed(str(error))
        self.aside(self._give_up(job, error, 0))

    def aside(self, work: Coroutine[Any, Any, None]) -> None:
        """Does something beside the handlers, as one of this worker's tasks."""
        self.keep(self.host.port.bus.loop.create_task(work, name=f"{self.spec.name}: unread"))

    async def _give_up(self, job: Job, error: Exception, begun: int) -> None:
        """Stores an event as a dead letter, or tries that again later."""
        behavior = f"{self.host.name}.{self.spec.name}"
        try:
            size = len(job.content) if isinstance(job, LargeJob) else 0
            async with asyncio.timeout(TRANSFER_S + size / SLOWEST):
                await bury(self.host.port, job, consumer=self._consumer, behavior=behavior, attempts=begun, error=error)
        except asyncio.CancelledError:
            self._retry(job, 0.0)
            raise
        except (AgentBusError, TimeoutError) as failure:
            self._retry(job, self.on_spec.backoff.max_s)
            text = f"a dead letter was not stored: {type(failure).__name__}: {failure}"
            self.host.failed(self.spec.name, StorageFailed(text))
        else:
            job.discard()
            known = identity_of(job)
            self._held.pop(known, None)
            self._settle(known)
            self.counters.dead_lettered += 1


def _job(inbound: Inbound) -> Job:
    assert inbound.job is not None
    return inbound.job

"""Starts the waiting turns of a method in the order of their ranks, on whichever host has a free slot.

A consumer delivers in the order of the log, so an urgent turn would wait behind the whole backlog. The hosts therefore
keep fetching while their slots are busy, and *queue* each event that cannot start at once:

1. The host stores a `QueuedEvent` with the turn's rank, and only then returns the event to the log with a long delay.
2. All hosts watch these records, and keep them in a `Line`.
3. A host with a free slot deletes the first record by compare-and-set, and continues the delivery of its event.

There is no leader, so nothing fails over. Each host alternates between tenants by itself, and so the fleet does too.
The event stays unacknowledged at the method's only consumer, so a record decides only *when* a turn runs. If a record
is lost, the event returns after its delay. If a record is stale, the journal keeps the turn from running again.

A method that no longer has ranks uses this module as soon as it sees a record, so that it finishes the backlog.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import deque
from collections.abc import Collection, Coroutine
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple

from google.protobuf.message import DecodeError

from ..._concurrency._tasks import OwnedTasks, cancel, wait_for_event
from ..._support._line import NO_RANK, Line, Overtaking, Rank
from ..._support._subjects import matches
from ...agents._behavior_specs import RpcSpec
from ...declared._sender_conflicts import parser_for
from ...errors import AgentBusError, Conflict
from ...messaging._encoding._inbound_message import Inbound
from ...runtime._durable._durable_worker import DurableWorker
from ...runtime._durable._held_events import job_of
from ...storage._bucket_reserve import using_reserve
from ...storage._key_follower import BucketKeyFollower
from ...storage._key_value_bucket import Bucket
from ...storage._store_interface import Delete, Entry
from ...transports._interface import ConsumerSpec, Job, StoredMessage, address_of, storage_time_s
from .._codec import NOTICE_FORMAT, TurnAsked, WaitingTurn
from .._detached_requests import DetachedRequests
from .._journal_store import JournalStore
from .._journal_writer import FORGOTTEN_S
from .._turn_ranks import turn_rank
from ._codec import QueuedEvent, rank_in
from ._pacing import StartPacing, turns_ahead

if TYPE_CHECKING:
    from .._limits._model import LimitTerms

AHEAD = 64
"""The most events that a host fetches beyond its slots, and the most records that it writes at once."""
MAX_WAITING = 15_000
"""With this many queued and parked turns, further events stay in the log. Replay protection tracks only 16,384
unacknowledged events of a sender."""
FIRST_DELAY_S, MAX_DELAY_S = 300, 6 * 3600
"""The delay of a queued event doubles with each delivery, so that a week of waiting stays below `LONG_AGO`."""
MARGIN_S = 5.0
"""An event is not taken this shortly before its delay ends, because it could be delivered to a second host."""
CLAIM_S = 2.0
"""Seconds for which a slot is reserved while the signature of a taken event is checked."""
CROSSING_S = 5.0
"""If another host takes an event this soon after its return to the log, the delay may have reached the broker last."""
RETRY_S = 1.0
_NOTICES = Rank(sender=" ")
"""Notices take their turns like one more sender. No agent has this name."""


class _Queued(NamedTuple):
    event: QueuedEvent
    revision: int
    returned_s: float  # when this host returned the event to the log, or -inf if another host did


class _Taking:
    """An attempt to take a queued event, for which a slot is reserved."""

    def __init__(self, queued: _Queued) -> None:
        self.queued = queued
        self.arrival = asyncio.Event()  # set when the event has reached the worker


class TurnBacklog:
    """One host's view of the queued turns of a method. Implements `Intake`.

    Args:
        spec: The method.
        prefix: The start of the keys of its records.
        follower: Watches those keys. Its owner calls `note`.
        parked: The keys of the method's turns that wait for something other than a slot. See `note_wait`.
        limits: The limits among the method's middleware.
    """

    def __init__(
        self,
        worker: DurableWorker,
        consumer: ConsumerSpec,
        spec: RpcSpec,
        prefix: str,
        follower: BucketKeyFollower,
        parked: Collection[str],
        limits: Collection[LimitTerms],
    ) -> None:
        self._worker = worker
        self._bus = worker.host.port.bus
        self._consumer = consumer
        self._spec = spec
        self._prefix = prefix
        self._follower = follower
        self._parked = parked
        self._bucket = self._bus.shared(JournalStore).bucket
        self._tasks = OwnedTasks()
        self._queued: dict[int, _Queued] = {}  # the stored records, by sequence number
        self._line: Line[int] = Line()  # those that this host is not trying to take
        self._called: Line[int] = Line()  # Turns that a limit has woken wait here instead.
        self._overtaking = Overtaking()
        self._at_limits: set[int] = set()  # the sequence numbers of the turns that are parked at any limit
        self._limit_waits: dict[str, int] = {}  # the same numbers, by the key of the wait
        self._pacing = StartPacing(self._line, turns_ahead(limits), self._is_limit_busy) if limits else None
        self._arrived: deque[Inbound] = deque()  # the fetched events that are neither running nor being queued
        self._ranking: set[Inbound] = set()  # the fetched events that are being queued
        self._unstored: dict[bytes, Inbound] = {}  # those whose records are being written, by the record's value
        self._queueing_count = 0  # the tasks that queue an event
        self._taking: set[_Taking] = set()
        self._taken: dict[int, _Taking] = {}  # the successful attempts whose events are on their way to the worker
        worker.demand.ahead = AHEAD
        if worker.demand.pull is not None:
            worker.demand.pull()
        self._spawn(self._open_bucket(), "open the backlog")

    def stop(self) -> None:
        """Return the fetched events to the log. The queued events are left to the other hosts."""
        self._worker.demand.ahead = 0
        self._worker.intake = None
        cancel(*self._tasks)
        for inbound in self._unstored.values():  # Its record may be stored, so another host may be taking it.
            self._return_event(inbound, self._consumer.ack_wait_s)
        self._unstored.clear()
        for inbound in (*self._ranking, *self._arrived):
            self._worker.reject(inbound, range(1), "its agent is stopping")
        self._ranking.clear()
        self._arrived.clear()

    def __contains__(self, sequence: int) -> bool:
        return sequence in self._queued or sequence in self._taken

    def counts(self) -> tuple[int, int]:
        """See `Intake.counts`."""
        return len(self._queued), sum(each.event.deliveries > 1 for each in self._queued.values())

    def hold(self, inbound: Inbound) -> bool:
        """See `Intake.hold`."""
        job = job_of(inbound)
        if self._worker.demand.takeover is None or getattr(job, "is_retried_letter", False):
            return False
        if (attempt := self._taken.pop(job.sequence, None)) is not None:
            self._taking.remove(attempt)
            attempt.arrival.set()
            return False
        if job.attempt > 1:  # It must not wait behind an event for which the backlog has no room.
            self._arrived.appendleft(inbound)
        else:
            self._arrived.append(inbound)
        self.advance()
        return True

    def note(self, entry: Entry) -> None:
        """Apply a change of a record."""
        number = entry.key.removeprefix(self._prefix)
        if not number.isdecimal():
            return
        sequence = int(number)
        if (known := self._queued.get(sequence)) is not None:
            if known.revision == entry.revision:
                return
            if entry.deleted and known.revision < entry.revision and self._now_s() < known.returned_s + CROSSING_S:
                self._shorten_delay(known.event)
        self._forget(sequence)
        with suppress(DecodeError):
            event = QueuedEvent.FromString(entry.value)
            returned_s = -inf
            if (inbound := self._unstored.pop(entry.value, None)) is not None:
                returned_s = self._now_s()
                self._return_event(inbound, max(0.0, event.until_s - returned_s))
            if event.address and event.sequence == sequence:
                self._remember(_Queued(event, entry.revision, returned_s))
        self.advance()

    def note_wait(self, key: str, wait: WaitingTurn) -> None:
        """Apply a change of a stored wait, which may belong to another method."""
        places = wait.limits if wait.behavior == self._spec.name else ()
        self._at_limits.discard(self._limit_waits.pop(key, 0))
        if places:
            self._limit_waits[key] = wait.sequence
            self._at_limits.add(wait.sequence)
        if self._pacing is not None:
            self._pacing.set_parked(key, next((rank_in(place) for place in places if place.is_handler), None))
        self.advance()

    def pace(self, sequence: int, rank: Rank | None) -> None:
        """Note that a turn enters its middleware, or with None that the middleware calls its method."""
        if self._pacing is not None:
            self._pacing.set_local(sequence, rank)
            self.advance()

    def advance(self) -> None:
        """See `Intake.advance`."""
        if self._worker.intake is not self or self._worker.demand.takeover is None:
            return
        if self._pacing is not None:
            taking = (attempt.queued.event.sequence for attempt in self._taking)
            self._pacing.keep_only({*taking, *(job.sequence for job in self._worker.held)})
        while self._has_free_slot() and (sequence := self._next_queued()) is not None:
            self._start_taking(self._queued[sequence])
        is_congested = self._pacing is not None and self._pacing.is_congested
        while self._arrived and not (self._queueing_count or is_congested) and self._has_free_slot():
            self._worker.take_in(self._arrived.popleft())
        while self._arrived and self._queueing_count < AHEAD and self._has_room_for(job_of(self._arrived[0])):
            self._queueing_count += 1
            self._ranking.add(inbound := self._arrived.popleft())
            self._spawn(self._queue(inbound), "queue a turn")

    def _next_queued(self) -> int | None:
        line, pacing = self._line, self._pacing
        if pacing is not None:
            is_stalled = bool(self._arrived) and not self._has_room_for(job_of(self._arrived[0]))
            if is_stalled and not pacing.has_local_turns:
                pacing.unblock_all()
            while line.is_ready and pacing.blocks(line.rank_of(line.first()), must_progress=is_stalled):
                pass
        if self._called:
            line = self._overtaking.choose(self._called, line)
        return line.take() if line.is_ready else None

    def _start_taking(self, queued: _Queued) -> None:
        event = queued.event
        if self._now_s() >= event.until_s - MARGIN_S:
            self._forget(event.sequence)
            return
        if self._pacing is not None:
            self._pacing.set_local(event.sequence, rank_in(event))
        self._taking.add(attempt := _Taking(queued))
        self._spawn(self._take(attempt), "take a queued turn")

    def _is_limit_busy(self) -> bool:
        limits = self._worker.host.limits
        return limits is not None and limits.has_waiting_work

    def _has_free_slot(self) -> bool:
        running = len(self._worker.held) - len(self._arrived) - len(self._ranking)
        return running + len(self._taking) < self._worker.slots

    def _has_room_for(self, job: Job) -> bool:
        """A redelivered event was counted before."""
        parked = len(self._parked) - (0 if self._pacing is None else self._pacing.parked_count)
        return job.attempt > 1 or len(self._queued) + self._queueing_count + parked < MAX_WAITING

    def _remember(self, queued: _Queued) -> None:
        event = queued.event
        self._queued[event.sequence] = queued
        # With this deadline, the turns of one rank keep the order of the log, whichever record was stored first.
        line = self._called if event.is_called else self._line
        line.add(event.sequence, rank_in(event), deadline_s=event.sequence)

    def _forget(self, sequence: int) -> None:
        self._queued.pop(sequence, None)
        self._line.remove(sequence)
        self._called.remove(sequence)

    def _spawn(self, work: Coroutine[Any, Any, object], name: str) -> None:
        self._tasks.spawn(work, f"{self._worker.host.name}: {name}", context=contextvars.Context())

    async def _open_bucket(self) -> Bucket:
        """The watch fails until the bucket exists, and an idle host must not miss the first records."""
        while True:
            with suppress(AgentBusError):
                bucket = await self._bucket()
                self._follower.retry_now()
                return bucket
            await asyncio.sleep(RETRY_S)

    def _now_s(self) -> float:
        return self._bus.clock_us() / 1e6

    # -- queueing an event -------------------------------------------------------------------------------------------

    async def _queue(self, inbound: Inbound) -> None:
        try:
            if (whole := await self._worker.read_whole(inbound)) is not None:
                await self._set_aside(inbound, await self._rank(whole))
        finally:
            self._ranking.discard(inbound)
            self._queueing_count -= 1
        self.advance()

    async def _rank(self, inbound: Inbound) -> Rank:
        """A request that has no rank is queued too. Its turn reports the error."""
        try:
            asked = TurnAsked.FromString(inbound.frame.payloads[0])
            if asked.format == NOTICE_FORMAT:
                return _NOTICES
            await self._bus.shared(DetachedRequests).load(asked)
            request = parser_for(self._spec.type, asked.declaration)(asked.request)
            return turn_rank(self._worker.host.name, self._spec, inbound, asked, request)
        except AgentBusError, DecodeError, UnicodeDecodeError:
            return NO_RANK

    async def _set_aside(self, inbound: Inbound, rank: Rank) -> None:
        job = job_of(inbound)
        delay_s = min(FIRST_DELAY_S << min(job.attempt - 1, 16), MAX_DELAY_S)
        event = QueuedEvent(
            subject=job.subject,
            sequence=job.sequence,
            stored_s=storage_time_s(job),
            address=address_of(job),
            deliveries=job.attempt,
            until_s=self._now_s() + delay_s,
            priority=rank.priority,
            tenant=rank.tenant,
            sender=rank.sender,
            is_called=job.sequence in self._at_limits,
        )
        bucket = await self._open_bucket()
        key, value = f"{self._prefix}{job.sequence}", event.SerializeToString()
        self._unstored[value] = inbound
        while value in self._unstored:
            try:
                with using_reserve():  # A full bucket gets room when turns end.
                    revision = await bucket.put(key, value, ttl_s=delay_s)
            except AgentBusError:
                await asyncio.sleep(RETRY_S)
            else:
                if value in self._unstored:  # Otherwise, the watch was quicker, and may have reported later changes.
                    self.note(Entry(key=key, value=value, revision=revision))

    def _return_event(self, inbound: Inbound, delay_s: float) -> None:
        self._ranking.remove(inbound)
        self._worker.set_aside(job_of(inbound), delay_s)

    def _shorten_delay(self, event: QueuedEvent) -> None:
        if (takeover := self._worker.demand.takeover) is not None:
            takeover.report_progress(event.address)

    # -- taking an event ---------------------------------------------------------------------------------------------

    async def _take(self, attempt: _Taking) -> None:
        queued = attempt.queued
        event = queued.event
        try:
            message = await self._read(event)
            takeover = self._worker.demand.takeover
            if await self._delete(queued) and message is not None and takeover is not None:
                self._taken[event.sequence] = attempt
                takeover.take_over(event.address, message, event.deliveries)
                await wait_for_event(attempt.arrival, CLAIM_S)
        except AgentBusError:
            await asyncio.sleep(RETRY_S)
            if self._queued.get(event.sequence) is queued:
                self._remember(queued)
        finally:
            self._taking.discard(attempt)
            if self._taken.get(event.sequence) is attempt:
                del self._taken[event.sequence]
        self.advance()

    async def _delete(self, queued: _Queued) -> bool:
        """Delete a record, and return whether this host was the first to do so."""
        sequence = queued.event.sequence
        bucket = await self._bucket()
        if self._queued.get(sequence) is not queued:
            return False
        self._shorten_delay(queued.event)  # If this process dies after the deletion, the event must return soon.
        is_first = False
        with suppress(Conflict), using_reserve():
            await bucket.commit([Delete(f"{self._prefix}{sequence}", queued.revision, ttl_s=FORGOTTEN_S)])
            is_first = True
        if self._queued.get(sequence) is queued:
            self._forget(sequence)
        return is_first

    async def _read(self, event: QueuedEvent) -> StoredMessage | None:
        """Return None if the log has dropped the event. A restored log may have used its sequence number again."""
        if not any(matches(pattern, event.subject) for pattern in self._consumer.filters):
            return None
        message = await self._bus.transport.after(self._consumer.stream, event.subject, event.sequence - 1)
        is_same = message is not None and (message.sequence, message.time_s) == (event.sequence, event.stored_s)
        return message if is_same else None

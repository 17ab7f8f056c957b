"""Decides whether an event or a reminder may reach its handlers, or must be skipped, postponed or given up."""

from __future__ import annotations

from functools import partial

from ..agents._agent_and_node_views import AgentView
from ..errors import NotYetTrusted, SchemaMismatch, StorageFailed
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import decode_frame
from ..runtime._durable._user_renewal import needs_renewal, renew_user
from ..transports._interface import Repeated
from ._dead_letters import KeyDeadLetters, reminder_job
from ._dead_reminders import KEPT_HEADER, find_dead_reminder
from ._events import EventDecoder, LogEvent
from ._lane_tasks import LaneTasks
from ._machine import Lane
from ._model import NO_KEY, Reminder
from ._placement import RESTART_S
from ._replays import ReplayPages
from ._retries import AttemptRunner
from ._store import EntityStore
from ._workers import AWAITED_REMEDY, KeyedEventWorker, RemovedMethod

RECHECK_S = 1.0


class EventScreening:
    """Checks the events and the reminders of one copy. Each method runs as the task of a lane."""

    def __init__(
        self,
        host: AgentView,
        store: EntityStore,
        decoder: EventDecoder,
        pages: ReplayPages,
        tasks: LaneTasks,
        attempts: AttemptRunner,
        letters: KeyDeadLetters,
    ) -> None:
        self._host = host
        self._bus = host.port.bus
        self._log = host.log
        self._store = store
        self._decoder = decoder
        self._pages = pages
        self._tasks = tasks
        self._attempts = attempts
        self._letters = letters
        self._warned_s = 0.0  # the broker's time of the last warning of an awaited method

    async def handle(self, lane: Lane, event: LogEvent) -> None:
        """Handle the lane's first event."""
        workers = event.targets[lane.key]
        if isinstance(event.error, NotYetTrusted):
            event = await self._store.persist(partial(self._decoder.decode, event.stored))
        error = event.error
        if error is None and event.sequence in lane.unverified:
            await self._pages.load([(lane.partition, event)])
            if not lane.partition.active:
                return
            # The claim stays open if other keys have yet to check the same event.
            error = self._pages.claim(lane.partition, event, complete=len(event.targets) == 1)
            if error is None:
                lane.mark_verified(event.sequence)
        if isinstance(error, Repeated):
            self._letters.skip(lane, event)
            # A copy that has lost the partition finds the replay windows of its successor, and must report nothing.
            lane.add_outcome(then=lambda lost, why=error: None if lost else self._bus.refuse(event.job.subject, why))
        elif isinstance(error, NotYetTrusted):
            await self._attempts.postpone(lane, event, workers[0], error)
        elif error := error or (event.key_error if lane.key == NO_KEY else None):
            workers[0].counters.received += 1
            workers[0].malformed(str(error))
            await self._letters.give_up(lane, event, workers[0], error)
        elif isinstance(workers[0], RemovedMethod):
            await self._handle_removed(lane, event, workers[0])
        elif workers[0].is_reminder and KEPT_HEADER in (event.job.headers or ()):
            await self._retry_reminder(lane, event, workers[0])
        else:
            assert event.inbound is not None
            if not needs_renewal(self._host, event.inbound) or await self._renew_user(lane, event.inbound, workers[0]):
                await self._attempts.run(lane, event, workers, event.inbound)

    async def _renew_user(self, lane: Lane, inbound: Inbound, worker: KeyedEventWorker) -> bool:
        try:
            await renew_user(self._host, inbound)
        except StorageFailed as error:
            self._host.failed(worker.spec.name, error)
            if lane.partition.active:
                self._tasks.retry_after(lane, RECHECK_S)
            return False
        return lane.partition.active

    async def _handle_removed(self, lane: Lane, event: LogEvent, worker: RemovedMethod) -> None:
        # A returning release can continue only an event that waits under its own key.
        if lane.key != NO_KEY and self._decoder.is_awaited(event.stored.subject):
            self._warn_of_awaited_method(lane, event)
            self._tasks.retry_after(lane, RECHECK_S)
            return
        reason = "this release has no method for the event. Retry the letter when a release handles it again."
        await self._letters.give_up(lane, event, worker, SchemaMismatch(reason))

    def _warn_of_awaited_method(self, lane: Lane, event: LogEvent) -> None:
        """Log a key that has waited for longer than a restart takes. Such a warning follows at most each minute."""
        now_s = self._store.clock.now()
        if now_s - max(event.time_s, self._warned_s) >= RESTART_S:
            self._warned_s = now_s
            self._log.warning(
                "a key is blocked by an event that only a stopped release handles",
                key=lane.key,
                subject=event.stored.subject,
                remedy=AWAITED_REMEDY,
            )

    async def _retry_reminder(self, lane: Lane, letter: LogEvent, worker: KeyedEventWorker) -> None:
        assert letter.inbound is not None
        start = lane.start_of(letter)
        dead = find_dead_reminder(start.entry, letter.inbound.frame.stable_id)
        if dead is None:
            self._log.warning("a retried reminder is dropped, because it was cancelled or replaced", key=lane.key)
            self._letters.skip(lane, letter)
        else:
            entry = start.entry.with_reminders(each for each in start.entry.reminders if each is not dead)
            start = start._replace(entry=entry, occurrences=dead.occurrences or 1)
            await self._attempts.run(lane, letter, [worker], letter.inbound, start)

    async def remind(self, lane: Lane, reminder: Reminder, worker: KeyedEventWorker | None) -> None:
        """Handle the lane's earliest reminder."""
        frame = decode_frame(reminder.frame)
        if worker is None:
            await self._letters.give_up(
                lane, reminder, None, SchemaMismatch(f"the entity has no @reminder for {frame.type}")
            )
            return
        job = reminder_job(self._bus.subjects, lane.key, reminder)
        # The job's subject has the key in base64, so `agentbus why` gets a description instead.
        activity = f"sets the reminder {reminder.name!r} of key {lane.key!r}: {frame.type}"
        self._bus.causes.sent(f"{self._bus.subjects.realm}.does.{activity}", frame)
        await self._attempts.run(
            lane, reminder, [worker], Inbound(frame, job.subject, "", self._bus.loop.time(), job=job)
        )

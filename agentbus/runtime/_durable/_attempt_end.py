"""Finds the `Outcome` of a durable handler that has not returned normally.

A cancellation has three possible causes. A stop or a restart is not the event's fault, the application's own
cancellation counts as a failed attempt, and healing stores its verdict before it cancels a handler.
"""

from __future__ import annotations

import asyncio
from collections.abc import Hashable
from contextlib import suppress

from ...agents._behavior_specs import OnSpec
from ...errors import (
    AgentBusError,
    HandlerFailed,
)
from ...messaging._durable._retry_policy import Attempts
from ...messaging._encoding._serialization import NotStarted
from ...transports._interface import Job, identity_of
from .._behaviors._behavior_worker import BehaviorWorker
from .._behaviors._task_errors import failure_of, is_cancelling
from ._delivery_outcomes import (
    FIRST,
    Aborted,
    CutOff,
    Failed,
    Obstacle,
)
from ._handler_exit import HandlerExit
from ._held_events import HeldEvents
from ._parking import Parked
from ._settlement import Settler

STOP_NOTICE_S = 0.1
"""The seconds to wait for a stop after an unexplained cancellation. When `asyncio.run` ends, it cancels the handlers
just before the node starts to stop."""


class AttemptEnder:
    """Ends the unsuccessful attempts of one worker.

    Args:
        worker: Counts and reports the failures.

    Attributes:
        stopping: Whether the agent has begun to stop. The worker sets it.
        prepared: The running events whose attempt `prepare_cancel` has stored. The worker removes an ended event.
    """

    def __init__(self, worker: BehaviorWorker, spec: OnSpec, held: HeldEvents, settler: Settler) -> None:
        self._worker = worker
        self._host = worker.host
        self._counters = worker.counters
        self._spec = spec
        self._held = held
        self._settler = settler
        self._exit = worker.host.port.bus.shared(HandlerExit)
        self.stopping = False
        self.prepared: set[Hashable] = set()

    async def raised(self, raised: BaseException, job: Job, attempts: Attempts) -> None:
        """Settles the event of a handler that has failed or exited. A cancellation is raised again."""
        if exited := self._exit.program.behind(raised):
            await self._exit.after(self._charge(job, attempts), self._worker, exited)
            return
        if isinstance(raised, NotStarted):  # The handler was still waiting for a limit when the agent began to stop.
            self._counters.dropped += 1
            await self._settler.return_with(job, attempts.excused())
            return
        error = failure_of(raised)
        # A library or a cleanup may have replaced the `CancelledError` of healing or of a stop with its own error.
        was_cancelled = identity_of(job) in self.prepared or (self.stopping and not self._host.running)
        if error is None or (was_cancelled and is_cancelling()):
            self._interrupted(job, attempts, raised)
            raise (raised if error is None else asyncio.CancelledError()) from None
        await self._host.port.bus.track_write(self._failed(job, error, attempts))

    async def _failed(self, job: Job, error: Exception, attempts: Attempts) -> None:
        self._counters.count_error(error)
        if attempts.begun > 1:
            self._counters.note_retry(error)
        await self._settler.end(job, Failed(error, attempts))
        self._worker.failed(error)

    async def park(self, parked: Parked, job: Job, attempts: Attempts) -> None:
        """Lets the event of a turn wait in the log."""
        try:
            await parked.park()
        except AgentBusError:  # A wake-up came first, or the wait cannot be stored.
            self._cut_off(job, attempts)
        except asyncio.CancelledError:
            self._cut_off(job, attempts)
            raise

    @property
    def _keeps_running(self) -> bool:
        return self._host.running and not self.stopping and not self._exit.requested

    def _interrupted(self, job: Job, attempts: Attempts, raised: BaseException) -> None:
        """Returns the event of a cancelled handler, and charges the attempt if the application has cancelled it."""

        async def charge_unless_stopping() -> None:
            await asyncio.sleep(STOP_NOTICE_S)
            if not self._keeps_running:
                self._counters.dropped += 1
                await self._settler.return_with(job, attempts if self._spec.exact else attempts.excused())
                return
            with suppress(AgentBusError):
                await self._charge(job, attempts)
            error = HandlerFailed("the task of the handler was cancelled", error_type="Cancelled")
            self._counters.count_error(error)
            self._worker.failed(error)

        if isinstance(raised, asyncio.CancelledError) and self._keeps_running and identity_of(job) not in self.prepared:
            self._settler.spawn_note(charge_unless_stopping(), "cancelled")
        else:
            self._counters.dropped += 1
            self._cut_off(job, attempts)

    def _cut_off(self, job: Job, attempts: Attempts) -> None:
        """Returns an event whose handler was cancelled by a stop or restart. This does not count as a failure."""
        self._settler.give_back(job, Obstacle.RELEASED if identity_of(job) in self.prepared else CutOff(attempts))

    async def _charge(self, job: Job, attempts: Attempts) -> None:
        """Charges an attempt that exited or was cancelled."""
        try:
            if attempts is FIRST:  # Later attempts are stored already.
                attempts = Attempts().next(self._settler.now_s())
                await self._settler.store.save(job, attempts)
        finally:
            self._settler.give_back(job, Aborted(attempts))

    async def was_cancelled(self, job: Job) -> bool:
        """See `AgentRunner.was_cancelled`."""
        return identity_of(job) not in self.prepared and await self._settler.store.was_cancelled(job)

    async def prepare_cancel(self, job: Job, *, charged: bool) -> None:
        """Stores the outcome of a running attempt before healing cancels it, so that the next node finds it."""
        known = identity_of(job)
        if known not in self._held.open:
            return
        if known not in self.prepared:
            attempts = await self._settler.store.of(job, self._spec.max_deliver)
            attempts = attempts if attempts.charged else attempts.next(self._settler.now_s())
            await self._settler.store.save(job, attempts if charged else attempts.excused())
            if known in self._held.open:
                self.prepared.add(known)
        await self._settler.store.note_cancelled(job)

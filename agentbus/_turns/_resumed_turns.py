"""Prepares the deliveries that continue a parked turn.

Two writes precede the replay, so the journal is read meanwhile. The same task then claims it, usually without another
loop iteration. One journal is therefore enough to keep, and a delivery that has lost its journal reads it again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable

from .._concurrency._tasks import cancel, spawn
from ..transports._interface import Job
from ._codec import WaitingTurn
from ._journal_writer import TurnJournal

REMEMBERED = 1024
"""The most deliveries that `is_resumed` recognizes."""


def is_woken_for(wait: WaitingTurn, job: Job) -> bool:
    """Return whether this delivery directly follows a wake-up. No attempt can then have failed since the parking."""
    return wait.woken and bool(wait.until_s) and (wait.sequence, wait.deliveries + 1) == (job.sequence, job.attempt)


class ResumedTurns:
    """The latest deliveries of one behavior's parked turns in this process."""

    def __init__(self) -> None:
        self._deliveries: deque[tuple[int, int]] = deque(maxlen=REMEMBERED)  # by sequence number and attempt
        self._job: Job | None = None  # the delivery for which `_journal` was read
        self._journal: TurnJournal | None = None

    async def add(
        self, job: Job, wait: WaitingTurn, journal: TurnJournal, end_wait: Callable[[], Awaitable[None]]
    ) -> None:
        """Read a turn's journal while `end_wait` runs. Raises its errors."""
        reading = spawn(journal.read_ahead(), f"read turn {wait.id}")
        try:
            await end_wait()
            if await reading:
                self._job = job
                self._journal = journal
        finally:
            cancel(reading)
        if not any(place.is_handler for place in wait.limits):
            self._deliveries.append((job.sequence, job.attempt))

    def is_resumed(self, job: Job) -> bool:
        """Return whether a delivery continues a method that was parked."""
        return (job.sequence, job.attempt) in self._deliveries

    def has_journal(self, job: Job) -> bool:
        """Return whether `add` has just found that the turn of a delivery has started and has not ended."""
        return job is self._job

    def take_journal(self, job: Job) -> TurnJournal | None:
        """Return the journal that `add` has read for a delivery, if any."""
        if job is not self._job:
            return None
        journal = self._journal
        self._job = None
        self._journal = None
        return journal

"""Remembers the attempts that a worker could not store, so that its next delivery still counts correctly. No I/O."""

from __future__ import annotations

from collections.abc import Hashable
from typing import NamedTuple

from ...messaging._durable._retry_policy import Attempts
from ...transports._interface import Job, identity_of

MAX_RECORDS = 1024
"""The number of events that are remembered while the broker confirms no writes."""


class _UnconfirmedRecord(NamedTuple):
    delivery: int
    last_attempt: int
    attempts: Attempts


class UnconfirmedRecords:
    """The records of one worker whose writes are in progress or have failed."""

    def __init__(self) -> None:
        self._records: dict[Hashable, _UnconfirmedRecord] = {}

    def add(self, job: Job, attempts: Attempts, last_attempt: int) -> None:
        """Remembers a record. `last_attempt` is the highest attempt number that this worker may have stored."""
        if len(self._records) >= MAX_RECORDS:
            del self._records[next(iter(self._records))]
        self._records[identity_of(job)] = _UnconfirmedRecord(job.attempt, last_attempt, attempts)

    def confirm(self, job: Job) -> None:
        self._records.pop(identity_of(job), None)

    def resolve(self, job: Job, stored: Attempts) -> Attempts:
        """Returns the attempts before this delivery. The stored entry applies if another worker has had the event.

        A later delivery number shows that. A consumer that was created again can repeat its delivery
        numbers, so the stored attempt number is checked too. If both checks miss an attempt of another worker, the
        event gets one more attempt than its limit.
        """
        record = self._records.pop(identity_of(job), None)
        if record is None or job.attempt > record.delivery + 1 or stored.begun > record.last_attempt:
            return stored
        return record.attempts

"""Decides which occurrences of a series the next call of its handler covers.

The count is committed before the handler starts. Otherwise a handler could charge for one day and crash, and after an
outage it would charge for three days with the same idempotency key, which the bank would ignore as a repetition.
"""

from __future__ import annotations

import asyncio

from ..agents._agent_and_node_views import AgentView
from ..errors import ConfigurationError
from ._clock import BrokerClock
from ._lane_tasks import LaneTasks
from ._machine import Lane
from ._model import Reminder
from ._schedules import count_occurrences
from ._transactions import Transactions

STEP_S = 86400.0
"""A long outage is counted in steps of this length, so that a frequent cron series does not block the event loop."""
RETRY_S = 60.0


class OccurrenceCounter:
    """Counts for the series of one copy."""

    def __init__(self, host: AgentView, clock: BrokerClock, tasks: LaneTasks, transactions: Transactions) -> None:
        self._log = host.log
        self._clock = clock
        self._tasks = tasks
        self._transactions = transactions

    async def count(self, lane: Lane, reminder: Reminder) -> None:
        """Store the count in the lane's earliest reminder, or remove a tombstone. This runs as the task of the lane."""
        if reminder.cancelled:
            assert lane.entry is not None
            lane.add_outcome(entry=lane.entry.with_reminders(lane.entry.reminders[1:]))
            await self._transactions.committed(lane)
            return
        try:
            counted = await _counted(reminder, max(reminder.due_s, lane.partition.time_s, self._clock.now()))
        except ConfigurationError as error:  # The copy that has set the series may know more time zones.
            self._log.warning("a key is blocked, because its schedule is unusable", key=lane.key, error=str(error))
            self._tasks.retry_after(lane, RETRY_S)
            return
        if lane.partition.active:
            assert lane.entry is not None
            lane.add_outcome(entry=lane.entry.with_reminders((counted, *lane.entry.reminders[1:])))
            await self._transactions.committed(lane)


async def _counted(reminder: Reminder, now_s: float) -> Reminder:
    series = reminder.series
    assert series is not None
    total = 0
    next_s = reminder.due_s
    while next_s <= now_s:
        count, next_s = count_occurrences(series.schedule, next_s, min(now_s, next_s + STEP_S))
        total += count
        await asyncio.sleep(0)
    counted_s = now_s if total > 1 else reminder.due_s
    return reminder._replace(series=series._replace(next_s=next_s, counted_s=counted_s), occurrences=total)

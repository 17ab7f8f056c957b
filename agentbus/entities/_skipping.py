"""Turns the event or reminder that blocks a key into a dead letter, for ``agentbus entity skip``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace

from ..errors import Busy, Refused
from ._codec import EntityWorkSkipped, reminder_message
from ._dead_letters import KeyDeadLetters
from ._events import LogEvent
from ._lane_tasks import LaneTasks
from ._machine import Lane, Partition
from ._model import Reminder, partition_of
from ._transactions import Transactions
from ._workers import KeyedEventWorker

BLOCKED_S = 5.0
"""A first attempt counts as blocking after this time. A command that comes too late thus spares the next event."""


class WorkSkipper:
    """Skips work in the partitions of one copy."""

    def __init__(
        self,
        held: Mapping[int, Partition],
        tasks: LaneTasks,
        transactions: Transactions,
        letters: KeyDeadLetters,
        now: Callable[[], float],
    ) -> None:
        self._held = held
        self._tasks = tasks
        self._transactions = transactions
        self._letters = letters
        self._now = now
        self._skipping: set[Lane] = set()

    async def skip(self, key: str) -> EntityWorkSkipped:
        """Return when the key has moved past its blocking work. Raises `Refused` if there is none, or `Busy`."""
        partition = self._held.get(partition_of(key))
        if partition is None or not partition.active:
            raise _interrupted(key)
        lane = partition.lanes.get(key)
        if lane in self._transactions.in_hook:
            raise Refused(
                f"the work of key {key!r} was not skipped, because its @on_final_failure hook is running. Wait for the "
                "hook to end, or deploy a release that fixes or removes the hook."
            )
        if lane is None or not self._is_blocked(lane):
            raise _not_blocked(key)
        if lane in self._skipping:
            raise Refused(f"another command is already skipping the work of key {key!r}. Wait for its result.")
        self._skipping.add(lane)
        try:
            return await self._skip(lane)
        finally:
            self._skipping.remove(lane)

    def _is_blocked(self, lane: Lane) -> bool:
        if lane in self._transactions.bucket_room.waiting:  # Its handler has succeeded.
            return False
        running = self._transactions.running.get(lane)
        if running is None:
            return lane.history.has_failed
        is_request = running.inbound.job is None
        return not is_request and (lane.history.has_failed or self._now() - running.began_s >= BLOCKED_S)

    async def _skip(self, lane: Lane) -> EntityWorkSkipped:
        async with self._tasks.suspended(lane):
            history = lane.history
            if history.attempts is None or lane in self._transactions.bucket_room.waiting:
                raise _not_blocked(lane.key)  # The handler has finished instead of being cancelled.
            work, worker = self._attempted_work(lane)
            # With its attempts used up, the work becomes a dead letter even if another holder has to finish this.
            history.end(history.sequence, replace(history.attempts, charged=worker.policy.limit))
            self._tasks.start(lane, worker, self._give_up(lane, work, worker))
            task = self._tasks.running[lane]
        await asyncio.wait([task])
        if task.cancelled() or task.exception():
            raise _interrupted(lane.key)
        if isinstance(work, Reminder):
            return EntityWorkSkipped(reminder=work.name)
        return EntityWorkSkipped(sequence=work.sequence)

    def _attempted_work(self, lane: Lane) -> tuple[LogEvent | Reminder, KeyedEventWorker]:
        """Return the work to which the lane's attempts belong. Right after a takeover, it is not loaded yet."""
        if lane.partition.active and lane.entry is not None:
            if lane.events and lane.first == lane.history.sequence:
                return lane.events[0], lane.events[0].targets[lane.key][0]
            if lane.history.at_reminder and isinstance(reminder := lane.next_work(), Reminder):
                worker = self._transactions.reminder_workers.get(reminder_message(reminder)[0])
                if worker is not None:
                    return reminder, worker
        raise _interrupted(lane.key)

    async def _give_up(self, lane: Lane, work: LogEvent | Reminder, worker: KeyedEventWorker) -> None:
        await self._letters.give_up(
            lane, work, worker, Refused("an operator has skipped it, because it blocked its key")
        )
        await self._transactions.committed(lane)


def _not_blocked(key: str) -> Refused:
    return Refused(
        f"key {key!r} has no event or reminder that is failing, or that has been running for {BLOCKED_S:g} s. "
        "`agentbus entity keys --unfinished` lists the keys that may be blocked."
    )


def _interrupted(key: str) -> Busy:
    return Busy(f"key {key!r} is moving between copies. Check it with `agentbus entity show` before you try again.")

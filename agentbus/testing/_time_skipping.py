"""Lets a simulation pass days or years without simulating the heartbeats and polls of each idle second.

Advancing the event loop's clock would make all heartbeats overdue and all leases stale. A *jump* therefore leaves that
clock unchanged, as if the whole data center had been suspended. A jump advances the wall clocks and `Context.now`, ages
the stored data, and brings forward the timers that schedule application work (see `_traced_timers`).

A skip alternates between two phases:

1. Simulate normally until nothing is in progress. Something that stays unchanged for `PATIENCE_S`, such as a handler
   that waits for a person, does not count as in progress.
2. Jump to `LEAD_S` before the next reminder, retry or timer of a handler, or before the end of the skip.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable, Iterator
from math import floor, inf

from .._lowlevel.workers import RunningHandlers
from ..errors import ConfigurationError
from ..runtime._behaviors._running_handlers import Run, RunSource
from ..storage.leases import _codec as lease_codec
from ..transports.memory._stream import StreamEntry
from ..transports.memory._transport import MemoryBroker
from ._pending_reminders import PendingReminders
from ._simulated_nodes import NodeRegistry
from ._simulated_process import SimulatedNode
from ._simulation_event_log import EventLog
from ._traced_timers import JumpRule, advance_schedule, advance_timers, is_fast_timer
from ._virtual_time import VirtualTimeLoop, elapsed_s

SAMPLE_S = 0.137
"""The seconds between two checks for activity. The odd value keeps the checks out of step with periodic timers."""
IDLE_SAMPLES = 3
"""Work can be invisible between two of its stages, so a jump needs this many idle samples in a row."""
LEAD_S = 2.0
"""Entities need these seconds after a jump to read the broker's new time."""
PATIENCE_S = 60.0
"""This covers a failover, and the redelivery of a dead node's events."""
READ_S = 2.0
"""The seconds that singletons and entities get to read a new event."""
_PEER_PROTOCOLS = tuple(
    f"agentbus.{package}."
    for package in ("aggregation", "blackboard", "detection", "healing", "learning", "membership", "sharding", "votes")
)
"""The agents of these packages time the heartbeats of other nodes with `Context.now`, so it must not jump for them."""


class TimeSkipper:
    """Implements `Simulation.skip` for one run.

    Args:
        has_fault: Returns whether a fault of a chaos block is active. A jump would extend that fault.
    """

    def __init__(
        self,
        loop: VirtualTimeLoop,
        broker: MemoryBroker,
        members: NodeRegistry,
        log: EventLog,
        has_fault: Callable[[], bool],
    ) -> None:
        self._loop = loop
        self._router = broker.exchange
        self._members = members
        self._log = log
        self._has_fault = has_fault
        self._reminders = PendingReminders()
        self._changed_s = -inf  # `EventLog.changed_s` when `_reminders` was created
        self._since_s: dict[Hashable, float] = {}  # the loop time of the first sample with each current activity
        self._sampled_s = -inf
        self._worked_s = -inf  # the loop time shortly after the start of the skip, or after its latest reminder
        self._in_flight_s = 0.0  # for how long only messages in flight have prevented a jump
        self._is_skipping = False
        vars(loop)["_skipped_for"] = self._skipped_s  # See `Context.now`.

    def _skipped_s(self, agent: type) -> float:
        if any(base.__module__.startswith(_PEER_PROTOCOLS) for base in agent.__mro__):
            return 0.0
        return self._loop.skipped_s

    async def skip(self, seconds: float) -> None:
        """Let time pass. Raises `ConfigurationError` if another task is skipping."""
        if self._is_skipping:
            raise ConfigurationError("another task is already in sim.skip. Use sim.sleep in all other tasks.")
        self._is_skipping = True
        try:
            await self._skip_until(elapsed_s(self._loop) + seconds)
        finally:
            self._is_skipping = False

    async def _skip_until(self, end_s: float) -> None:
        loop = self._loop
        if loop.time() - self._sampled_s > 4 * LEAD_S:
            self._since_s.clear()  # An activity may have ended and started again since the last sample.
        self._worked_s = loop.time() + READ_S
        idle_samples = 0
        while end_s - elapsed_s(loop) > 2 * LEAD_S:
            await asyncio.sleep(SAMPLE_S)
            idle_s = 0.0 if self._is_active() else min(end_s - elapsed_s(loop), self._until_next_work_s())
            idle_samples = idle_samples + 1 if idle_s > LEAD_S + 1 else 0
            if idle_samples >= IDLE_SAMPLES and not self._waits_for_messages():
                self._jump(floor(idle_s - LEAD_S))
                idle_samples = 0
        await asyncio.sleep(end_s - elapsed_s(loop))

    # -- what is in progress ---------------------------------------------------------------------------------------

    def _is_active(self) -> bool:
        loop = self._loop
        if self._changed_s != self._log.changed_s:  # The broker may have lost writes.
            self._changed_s = self._log.changed_s
            self._reminders = PendingReminders()
        now = loop.time()
        if self._reminders.next_s <= loop.epoch_s + now:
            self._worked_s = now + READ_S
        self._reminders.update(self._router.storage.streams, loop.epoch_s + now)
        self._since_s = {activity: self._since_s.get(activity, now) for activity in self._activities()}
        self._sampled_s = now
        if self._has_fault() or elapsed_s(loop) - self._changed_s < PATIENCE_S:
            return True
        if any(node.bus.calls.open for node in self._nodes()):  # Their deadlines are times of the loop's clock.
            return True
        return any(now - since_s < PATIENCE_S for since_s in self._since_s.values())

    def _activities(self) -> Iterator[Hashable]:
        """Yield a value for each thing in progress. Progress changes the value."""
        storage = self._router.storage
        yield from self._reminders.overdue
        for consumer in storage.consumers:
            yield from consumer.unsettled
        runs = list(self._runs())
        timers = self._loop.timers.pending() if runs else ()
        waiting_turns = {task for timer in timers if timer.turn_wait_s is not None for task in timer.lineage}
        for source, (task, inbound, index) in runs:
            if is_fast_timer(source):
                yield source  # All its ticks count as one activity, because it can be busy forever.
            elif hash(task) not in waiting_turns:
                yield task, inbound and inbound.received_s, index, _awaited_by(task)
        logs = {node.streams.log for node in self._nodes()}
        clock_s = self._loop.epoch_s + self._loop.time()
        for stream in storage.streams:
            if stream.spec.name in logs and clock_s - stream.last_s < READ_S:
                yield stream

    def _waits_for_messages(self) -> bool:
        """A signed message would expire during a jump. A network that is never empty delays a jump by `PATIENCE_S`."""
        if not (self._router.has_messages_in_flight or vars(self._loop)["_ready"]):
            return False
        self._in_flight_s += SAMPLE_S
        return self._in_flight_s < PATIENCE_S

    def _nodes(self) -> list[SimulatedNode]:
        return [each.node for each in self._members if each.node is not None and each.node.has_started]

    def _runs(self) -> Iterator[tuple[RunSource, Run]]:
        for node in self._nodes():
            for source in node.bus.shared(RunningHandlers).sources:
                yield from ((source, run) for run in source.runs())

    def _handler_tasks(self) -> set[int]:
        return {hash(task) for source, (task, _, _) in self._runs() if not is_fast_timer(source)}

    # -- jumping ---------------------------------------------------------------------------------------------------

    def _until_next_work_s(self) -> float:
        loop = self._loop
        handler_tasks = self._handler_tasks()
        times = [
            timer.work_due()
            for timer in loop.timers.pending()
            if timer.rule(handler_tasks, self._worked_s) is JumpRule.ON_TIME
        ]
        if self._router.running:
            times += [consumer.next_retry() for consumer in self._router.storage.consumers]
        return min([self._reminders.next_s - loop.epoch_s, *times]) - loop.time()

    def _jump(self, seconds: float) -> None:
        handler_tasks = self._handler_tasks()
        self._log.record("skip", "scenario", reason=f"{seconds} s")
        self._loop.epoch_s += seconds
        self._loop.skipped_s += seconds
        pending = self._loop.timers.pending()
        timers = [each for each in pending if each.rule(handler_tasks, self._worked_s) is not JumpRule.FROZEN]
        advance_timers(timers, seconds, self._loop.time())
        self._loop.timers.sort()
        for source, _ in self._runs():
            advance_schedule(source, seconds)  # A running tick has not set the timer of its successor yet.
        for stream in self._router.storage.streams:
            stream.age(seconds, is_renewed=self._is_held_lease)
        for consumer in self._router.storage.consumers:
            consumer.advance_retries(seconds)
        self._router.jobs_changed()
        self._in_flight_s = 0.0

    def _is_held_lease(self, entry: StreamEntry) -> bool:
        holder = lease_codec.decode(entry.body).holder
        return any(holder.epoch == node.epoch for node in self._nodes())


def _awaited_by(task: asyncio.Task[None]) -> object:
    """Return the future that a task is waiting for."""
    return getattr(task, "_fut_waiter")  # noqa: B009 - the type stubs omit this attribute

"""Reads the log again for the lanes that have spilled, which `_machine` describes.

This takes a second reader, so that a key that is far behind delays no other key.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from functools import partial

from .._concurrency._tasks import wait_for_event
from ..agents._agent_and_node_views import AgentView
from ..transports._current_reads import read_current
from ._events import LogEvent
from ._intake import LogIntake
from ._machine import Lane, Partition
from ._scheduler import Scheduler
from ._store import EntityStore

IDLE_S = 5.0
"""Seconds after which an unused reader is closed."""


class LaneRefiller:
    """Refills the lanes of one copy. It reads through `intake`, which checks each read for a rewind."""

    def __init__(
        self,
        host: AgentView,
        store: EntityStore,
        intake: LogIntake,
        scheduler: Scheduler,
        held: Mapping[int, Partition],
    ) -> None:
        self._log = host.log
        self._store = store
        self._intake = intake
        self._reader = intake.rereader
        self._scheduler = scheduler
        self._held = held

    def _spilled(self) -> list[Lane]:
        return [lane for each in self._held.values() if each.active for lane in each.spilled.values()]

    async def reread_log(self) -> None:
        """Refill spilled lanes. One pass serves all lanes that are ahead of it, and then the next pass starts."""
        after = 0
        with closing(self._reader):
            while True:
                lanes = self._spilled()
                hungry = [lane.resume for lane in lanes if not lane.events]
                if not hungry:
                    self._scheduler.hungry.clear()
                    if not await wait_for_event(self._scheduler.hungry, IDLE_S):
                        self._reader.close()
                    continue
                if max(hungry) <= after:
                    after = min(hungry) - 1
                after = min(lane.resume for lane in lanes if lane.resume > after) - 1
                after = await self._store.persist(partial(self._refill, after))

    async def _refill(self, after: int) -> int:
        log_end = self._intake.end
        if log_end.newest <= after < log_end.last:
            events = []
            end = log_end.last
        elif events := await self._intake.read(self._reader, after):
            end = events[-1].sequence
        else:
            return after
        first = 0
        if end - after > len(events):
            state, _ = await read_current(self._store.transport, self._store.streams.log)
            first = min(state.first, events[0].sequence) if events else state.first
        by_key: dict[str, list[LogEvent]] = {}
        for event in events:
            for key in event.targets:
                by_key.setdefault(key, []).append(event)
        for lane in [lane for lane in self._spilled() if after < lane.resume <= end]:
            own = by_key.get(lane.key, ())
            if lane.resume < first or (lane.last <= end and all(each.sequence != lane.last for each in own)):
                self._log.error(
                    "waiting events of a key may be lost, because the log has dropped them, or their type or their "
                    "key= has changed",
                    key=lane.key,
                    sequences=f"{lane.resume} to {lane.last}",
                )
            lane.refill(own, end)
            self._scheduler.step(lane)
        return end

"""Reports how far a copy has read the log, and whether the log drops events that the copy still needs."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf

from ..agents._agent_and_node_views import AgentView
from ..messaging._durable._reader_records import ReaderRecord, ReaderRecords
from ..transports._interface import StreamState
from ._events import EventDecoder
from ._machine import Partition
from ._renewals import IDLE_RENEW_S

RECORD_S = 0.5
SEARCH_S = 1.0
"""The minimum seconds between two records of the positions, and between two searches for the oldest open event."""


class LogReports:
    """The reports of one copy. They affect no partition.

    Attributes:
        dropped: See `EntityStatistics.dropped_events`.
    """

    def __init__(self, host: AgentView, decoder: EventDecoder, held: Mapping[int, Partition]) -> None:
        self._log = host.log
        self._bus = host.port.bus
        self._decoder = decoder
        self._held = held
        self._warn_after_s = -inf
        self._name = host.name
        self._recorded_s = -inf
        self._noted = ReaderRecord()  # the last record of the positions, and its loop time
        self._noted_s = -inf
        self.dropped = 0

    def record_positions(self, floor: int) -> None:
        """Record the positions for the nodes that may not read the entity's bucket. For `floor`, see `_renewals`."""
        records = self._bus.shared(ReaderRecords)
        now_s = self._bus.loop.time()
        if not records.enabled or now_s - self._recorded_s < RECORD_S:
            return
        self._recorded_s = now_s
        records.note("receiver", self._name, ReaderRecord())
        if self._decoder.has_events:
            settled = {
                each.number: min([each.position, *(lane.first - 1 for lane in each.lanes.values() if lane.first)])
                for each in self._held.values()
                if each.active
            }
            record = ReaderRecord(tuple(self._decoder.filters), settled)
            is_harmless = all(floor <= self._noted.settled.get(number, -1) <= each for number, each in settled.items())
            if not is_harmless or record.filters != self._noted.filters or now_s - self._noted_s >= IDLE_RENEW_S:
                self._noted = record
                self._noted_s = now_s
                records.note("entity", self._name, record)
            records.renew("state")

    def warn_of_full_log(self, state: StreamState) -> None:
        """Warn once a minute while an unfinished event is among the oldest fifth of a log that is nearly full."""
        if state.fullest[1] < 0.8 or self._bus.loop.time() < self._warn_after_s:
            return
        self._warn_after_s = self._bus.loop.time() + SEARCH_S
        lanes = (lane for each in self._held.values() for lane in each.lanes.values() if lane.first)
        lane = min(lanes, key=lambda each: each.first, default=None)
        if lane is not None and lane.first < state.first + state.messages // 5:
            self._warn_after_s += 60.0
            self._log.warning(
                "the log is nearly full, and will drop events that a key has not handled",
                key=lane.key,
                remedy=f"enlarge it with `{self._bus.subjects.command('cluster --max-bytes log=SIZE')}`",
            )

    def report_dropped(self, count: int) -> None:
        if count > 0 and self._decoder.has_events:
            self.dropped += count
            self._log.error(
                "the log dropped events before this entity read them, so it may have missed some of its events",
                at_most=count,
                remedy="raise the limits with Node(durable=StreamLimits(...))",
            )

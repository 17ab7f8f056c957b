"""Reports how far a copy has read the log."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf

from ..agents._agent_and_node_views import AgentView
from ..messaging._durable._reader_records import ReaderRecord, ReaderRecords
from ._events import EventDecoder
from ._machine import Partition
from ._renewals import IDLE_RENEW_S

RECORD_S = 0.5
"""The minimum seconds between two records of the positions."""


class LogReports:
    """The reports of one copy. They affect no partition."""

    def __init__(self, host: AgentView, decoder: EventDecoder, held: Mapping[int, Partition]) -> None:
        self._bus = host.port.bus
        self._decoder = decoder
        self._held = held
        self._name = host.name
        self._recorded_s = -inf
        self._noted = ReaderRecord()  # the last record of the positions, and its loop time
        self._noted_s = -inf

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

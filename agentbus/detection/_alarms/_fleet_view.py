"""Exchange what a node's streams and its table know. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping

from ._incident_rules import with_reading
from ._machine import AlarmTable
from ._model import ENDED, KINDS, IncidentRecord, StreamState
from ._stream import WatchedStream

FAREWELL_S = 5.0
"""For this long, an unwatched stream appears as recovered, because a stream that just vanishes ends no incident."""


class OwnStreams:
    """Publishes the states of a node's streams, and tells each stream about the other nodes."""

    def __init__(self) -> None:
        self._states: dict[str, StreamState] = {}
        self._farewells: dict[str, float] = {}  # the end of each farewell

    def synchronize(self, streams: Mapping[str, WatchedStream], table: AlarmTable, now: float, clock_s: float) -> None:
        for metric, stream in streams.items():
            if stream.incident is not None and stream.incident.subject not in table.incidents:
                table.record(stream.incident)  # All nodes that knew it have stopped.
            states = table.streams(metric)
            nodes = sum(not each.node_failed for each in states.values())
            incident = _open_incident(metric, table)
            stream.note_fleet(nodes, incident and with_reading(incident, states), clock_s)
        for metric, state in self._states.items():
            if metric not in streams and state.kind in KINDS:
                self._farewells[metric] = now + FAREWELL_S
        self._farewells = {metric: end for metric, end in self._farewells.items() if now < end}
        self._states = {metric: stream.poll(now) for metric, stream in streams.items()}
        table.set_own(dict.fromkeys(self._farewells, StreamState("")) | self._states)


def _open_incident(metric: str, table: AlarmTable) -> IncidentRecord | None:
    known = (table.incidents.get((metric, kind)) for kind in KINDS)
    return next((each for each in known if each and each.state != ENDED), None)

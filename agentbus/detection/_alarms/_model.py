"""The immutable values of the alarm protocol."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

KINDS = ANOMALY, STUCK, SILENT = "anomaly", "stuck", "silent"
LEARNING = "learning"
"""The state of a stream that is too young for an anomaly. It is not an alarm."""
SCOPES = NODE, SEVERAL, FLEET = "node", "several", "fleet"
STATES = STARTED, GROWN, ENDED = "started", "grown", "ended"
NO_DEVIATION = (0.0,) * len(SCOPES)
MAX_METRICS = 1000
MAX_NAME = 200

Subject = tuple[str, str]
"""A metric and a kind of alarm. Each subject has at most one open incident."""
ChangeKey = tuple[Subject, int, bool]
"""A change to an incident: its subject, its revision, and whether it ends the incident."""
Version = tuple[int, int]
"""The epoch of a node, and the number of changes to its entry."""


class Reading(NamedTuple):
    """A value of a stream, and the range of its normal values."""

    value: float
    usual_low: float
    usual_high: float

    @property
    def is_unusual(self) -> bool:
        return not self.usual_low <= self.value <= self.usual_high


class StreamState(NamedTuple):
    """The alarm of one stream.

    Attributes:
        kind: The kind of the alarm, which is empty if there is none.
        hold_s: The minimum duration of an alarm.
        severity: The size and the direction of an anomaly, as `_deviation` defines it.
        reading: A recent reading during an alarm, or the reading at the end of the last alarm.
    """

    kind: str
    hold_s: float = 0.0
    node_failed: bool = False
    severity: float = 0.0
    reading: Reading | None = None


class NodeEntry(NamedTuple):
    """The metrics that one node watches."""

    version: Version
    metrics: Mapping[str, StreamState]


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class IncidentRecord:
    """The fields of an `Incident`. Of two records for one subject, the greater record wins."""

    revision: int
    id: str
    metric: str
    kind: str
    state: str
    scope: str
    nodes: tuple[str, ...]
    watchers: int
    started_s: float
    escalations: int = 0
    rise: tuple[float, ...] = NO_DEVIATION
    fall: tuple[float, ...] = NO_DEVIATION
    value_node: str = ""
    reading: Reading | None = field(default=None, compare=False)

    @property
    def subject(self) -> Subject:
        return self.metric, self.kind

    def is_news_after(self, known: IncidentRecord) -> bool:
        """Return whether the change is published. Other changes only spread by gossip."""
        return (self.state, self.scope, self.escalations) != (known.state, known.scope, known.escalations)


@dataclass(frozen=True, slots=True, kw_only=True)
class Packet:
    """The fields of an `AlarmGossip`."""

    source: str
    step: int
    round: int
    members: bytes
    digest: bytes
    versions: Mapping[str, Version] = field(default_factory=dict[str, Version])
    entries: Mapping[str, NodeEntry] = field(default_factory=dict[str, NodeEntry])
    incidents: Sequence[IncidentRecord] = ()
    reporter: str = ""
    pending: Mapping[ChangeKey, float] = field(default_factory=dict[ChangeKey, float])
    absent_s: Mapping[str, float] = field(default_factory=dict[str, float])


@dataclass(frozen=True, slots=True)
class AlarmStatus:
    """This node's view of the alarms on one metric.

    Attributes:
        watchers: The nodes that watch the metric, including recently failed nodes.
        alarms: The kind of each node's alarm: "anomaly", "stuck" or "silent".
    """

    watchers: tuple[str, ...]
    alarms: Mapping[str, str]

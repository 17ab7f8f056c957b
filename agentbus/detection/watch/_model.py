"""Immutable values for measurements and suspicions."""

from collections.abc import Iterable
from typing import NamedTuple, Protocol

from ...faults import SLOW
from ...peers import PeerId

LATENCY = "latency"
"""The mean duration of an agent's handlers, in seconds."""
ERRORS = "errors"
"""The share of an agent's messages that failed. A refusal counts as an answer. ``errors:NAME`` is one behavior's."""
QUEUE = "queue"
"""The number of messages in an agent's mailboxes, plus those that were dropped since the previous report."""
REPLY = "reply"
"""The round-trip time of a probe, in seconds."""
LAG = "lag"
"""The lag of a node's event loop, in seconds."""
SILENCE = "silence"
"""The absence of messages from a node that is considered alive."""


class Measured(NamedTuple):
    """One measurement of `agent`, which runs on `node`.

    Attributes:
        measure: the quantity, such as "latency". Larger values must be worse.
        group: the agents of a group do similar work, and are compared with each other.
        kind: the fault that too large a value indicates.
        floor: lower values are never abnormal.
        messages: the number of messages behind an error rate, or 0 if unknown.
    """

    agent: PeerId
    node: str
    measure: str
    value: float
    group: str = ""
    kind: str = SLOW
    floor: float = 0.0
    messages: int = 0


class Load(NamedTuple):
    """A node's report about one of its agents.

    Attributes:
        agent: the agent's name.
        group: the agent's group. Agents with the same behaviors form a group.
        latency_s: the mean seconds per message since the previous report. It is negative if there was no message.
        error_rate: the share of messages that failed. It is negative if there was no message.
        queued: the number of waiting messages, plus those that were dropped since the previous report.
        messages: the number of messages that have ended since the previous report.
        behaviors: the name, the ended messages and the failures of each active behavior, if the agent has several.
    """

    agent: str
    group: str
    latency_s: float
    error_rate: float
    queued: int
    messages: int = 0
    behaviors: tuple[tuple[str, int, int], ...] = ()

    @property
    def rests(self) -> bool:
        """Whether the agent is idle, with no handled and no waiting messages."""
        return self.latency_s < 0 and self.error_rate < 0 and not self.queued


class Suspicion(NamedTuple):
    """An agent that this node has measured as abnormal for some time."""

    kind: str
    agent: PeerId
    node: str
    measure: str


class Gauges(Protocol):
    """Supplies your application's own measurements of agents, such as their backlogs, on a best-effort basis."""

    def measured(self) -> Iterable[Measured]:
        """Return the current `Measured` values of agents on any node, without blocking.

        `Detection` calls this every `WatchConfig.report_s`.
        """
        ...

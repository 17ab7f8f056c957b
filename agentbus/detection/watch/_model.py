"""Measurements and suspicions of agents: frozen values."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, Protocol

from ...faults import SLOW
from ...peers import PeerId

LATENCY = "latency"
"""Mean seconds that an agent's handlers took."""
ERRORS = "errors"
"""The share of its messages that an agent did not handle well."""
QUEUE = "queue"
"""Messages that wait in its mailboxes."""
REPLY = "reply"
"""Seconds until a node answered a probe, as the observer saw it."""
LAG = "lag"
"""Seconds by which a node's event loop is late."""
SILENCE = "silence"
"""Nothing heard of a node though it is believed alive."""


class Measured(NamedTuple):
    """One measured value of one agent, by one observer.

    Attributes:
        agent: the agent.
        node: that hosts it.
        measure: the measure's name. Larger values are worse.
        value: the number, in the measure's unit.
        group: agents of one group do alike work, and are compared with one another.
        kind: the kind of fault if the value is too large.
        floor: values below are never abnormal, in the measure's unit.
    """

    agent: PeerId
    node: str
    measure: str
    value: float
    group: str = ""
    kind: str = SLOW
    floor: float = 0.0


class Load(NamedTuple):
    """A node's report about one of its agents.

    Attributes:
        agent: its name.
        group: agents with the same behaviors are of one group.
        latency_s: mean seconds a message took since the report before; below 0: it handled none.
        error_rate: the share that was not handled well; below 0: there was none.
        queued: messages that wait.
    """

    agent: str
    group: str
    latency_s: float
    error_rate: float
    queued: int

    @property
    def rests(self) -> bool:
        """Whether it has handled nothing, and nothing waits."""
        return self.latency_s < 0 and self.error_rate < 0 and not self.queued


class Suspicion(NamedTuple):
    """An agent that is abnormal in this node's eyes, and has been for a while."""

    kind: str
    agent: PeerId
    node: str
    measure: str


class Gauges(Protocol):
    """An application's own measurements of agents, for example their backlogs. Best effort."""

    def measured(self) -> Iterable[Measured]:
        """The present values, of agents on any node. Called once for each report; must not wait."""
        ...

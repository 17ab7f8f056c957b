"""Fault detection for agents, and anomaly detection for data streams. The nodes that take part are called the *fleet*.
A node that observes a fault *accuses* the agent. The other nodes check the accusation with a `Reproducer`, and vote on
it. Each node that confirms the accusation is called a *witness*. When enough witnesses agree (a *quorum*), the agent is
*convicted*, and this decision is called a *verdict*. A verdict applies to one *lifetime* of the agent's node, which is
one run of the node from its start to its stop.

Nodes measure each other's agents, and a quorum of nodes decides whether an agent is faulty. Use ``Node(url,
agents=[Membership(lan()), Detection(quorum_of(1)), ...])``. When a quorum has convicted an agent, the node's agents
receive a `Fault` on the topic ``{node}`` (see `agentbus.faults`). `Quorum` and `Watch` are the underlying state
machines.

The anomaly detectors for data streams are in `detectors`. `Alarms` watches your own metrics on all nodes, and
publishes an `Incident` that says how many of the nodes are affected.
"""

from __future__ import annotations

from ._accusation_checks import Reproducer
from ._alarms._codec import Incident
from ._alarms._model import AlarmStatus
from ._alarms._service import Alarms
from ._config import DetectionConfig, quorum_of
from ._service import Detection
from ._shared_scores import Scored, Thresholds
from .verdicts import Case, Finding, Quorum, Verdict, VerdictConfig
from .watch import Gauges, Measured, Watch, WatchConfig

__all__ = [
    "AlarmStatus",
    "Alarms",
    "Case",
    "Detection",
    "DetectionConfig",
    "Finding",
    "Gauges",
    "Incident",
    "Measured",
    "Quorum",
    "Reproducer",
    "Scored",
    "Thresholds",
    "Verdict",
    "VerdictConfig",
    "Watch",
    "WatchConfig",
    "quorum_of",
]

"""Finds faulty agents: nodes measure one another's agents, and a quorum decides. Also detectors for data streams.

Use ``Node(url, agents=[Membership(lan()), Detection(quorum_of(1)), ...])``. When a quorum has convicted an agent, the
node's agents hear a `Fault` on the topic ``{node}`` (`agentbus.faults`). `Quorum` and `Watch` are the state machines.
The detectors for streams of data are in `detectors`.
"""

from __future__ import annotations

from ._accusation_checks import Reproducer
from ._config import DetectionConfig, quorum_of
from ._service import Detection
from ._shared_scores import Scored, Thresholds
from .verdicts import Case, Finding, Quorum, Verdict, VerdictConfig
from .watch import Gauges, Measured, Watch, WatchConfig

__all__ = [
    "Case",
    "Detection",
    "DetectionConfig",
    "Finding",
    "Gauges",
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

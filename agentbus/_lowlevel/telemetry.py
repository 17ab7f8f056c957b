"""The counters of agents and the history of a realm, for monitoring and fault detection."""

from __future__ import annotations

from ..bidding._decision_history import JOB_OVERVIEW, RECENT_JOBS
from ..messaging._durable._dead_letters import DeadLetter, durable_of
from ..messaging._durable._realm_event_history import (
    RUNNING_S,
    HistoryEntry,
    HistoryWriter,
    follow_history,
    history_restores,
    history_state,
)
from ..observability._counters import AgentStatistics, Backlog, NodeStatistics, TimeHistogram
from ..runtime._discovery_protocol import NodeProblem
from ..runtime._lifecycle._agent_runner import AgentRunner
from ..runtime._node_identity_interface import IDENTITY_EXPIRED
from ..runtime._problem_reporter import ProblemReporter

__all__ = [
    "IDENTITY_EXPIRED",
    "JOB_OVERVIEW",
    "RECENT_JOBS",
    "RUNNING_S",
    "AgentRunner",
    "AgentStatistics",
    "Backlog",
    "DeadLetter",
    "durable_of",
    "HistoryEntry",
    "HistoryWriter",
    "NodeProblem",
    "NodeStatistics",
    "ProblemReporter",
    "TimeHistogram",
    "follow_history",
    "history_restores",
    "history_state",
]

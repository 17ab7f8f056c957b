"""The counters of agents and the history of a realm, for monitoring and fault detection."""

from __future__ import annotations

from ..messaging._dead_letters import DeadLetter
from ..messaging._realm_event_history import (
    HISTORY_S,
    TEXT_CHARACTERS,
    HistoryEntry,
    HistoryWriter,
    ensure_history,
    follow_history,
    history_spec,
)
from ..observability._counters import TIME_BOUNDS_S, AgentStatistics, Backlog, NodeStatistics, TimeHistogram
from ..runtime._agent_runner import AgentRunner
from ..runtime._durable_worker import TURNS_OF, DurableWorker
from ..runtime._node_identity_interface import IDENTITY_EXPIRED

__all__ = [
    "HISTORY_S",
    "IDENTITY_EXPIRED",
    "TEXT_CHARACTERS",
    "TIME_BOUNDS_S",
    "TURNS_OF",
    "AgentRunner",
    "AgentStatistics",
    "Backlog",
    "DeadLetter",
    "DurableWorker",
    "HistoryEntry",
    "HistoryWriter",
    "NodeStatistics",
    "TimeHistogram",
    "ensure_history",
    "follow_history",
    "history_spec",
]

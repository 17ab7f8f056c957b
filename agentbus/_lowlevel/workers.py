"""The runner and the workers of an agent, for a capability that inspects running handlers."""

from __future__ import annotations

from ..runtime._behaviors._behavior_worker import BehaviorWorker
from ..runtime._behaviors._running_handlers import RunningHandler, RunningHandlers
from ..runtime._lifecycle._agent_runner import AgentRunner

__all__ = [
    "AgentRunner",
    "BehaviorWorker",
    "RunningHandler",
    "RunningHandlers",
]

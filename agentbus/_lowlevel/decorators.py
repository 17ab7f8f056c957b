"""Markers and checks that a capability uses to write its own decorators, such as `@tool` and `@priced`."""

from __future__ import annotations

from ..agents._agent_and_node_views import AgentView
from ..agents._behavior_collection import ADDED_BEHAVIORS, METER, NEEDS, Rpc, add_final_start_hook
from ..agents._behavior_specs import OnSpec, RpcSpec
from ..agents._decorator_validation import check_approval, check_brackets, check_method, usage_example
from ..agents._instance_behaviors import definition_of, set_definition
from ..agents._middleware import BehaviorMiddleware, Observer, built_in

__all__ = [
    "ADDED_BEHAVIORS",
    "METER",
    "NEEDS",
    "AgentView",
    "BehaviorMiddleware",
    "Observer",
    "OnSpec",
    "Rpc",
    "RpcSpec",
    "add_final_start_hook",
    "built_in",
    "check_approval",
    "check_brackets",
    "definition_of",
    "set_definition",
    "check_method",
    "usage_example",
]

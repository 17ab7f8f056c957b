"""Decides which behaviors a node's middleware wraps.

Middleware expects the application's messages and callers. A list of allowed callers, for example, would refuse the
gossip of `healing=True`. So middleware wraps the methods that the application has written, and those methods of
agentbus that run the application's models, tools and programs, or that answer questions about its data.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from ..messaging._encoding._serialization import full_name

WIRE_PACKAGE = "agentbus.wire.v1."
APPLICATION_REQUESTS = frozenset(
    {
        # Hosted agents, models and tools.
        "Ask",
        "AskModel",
        "AskModelOnce",
        "CallTool",
        # Hired programs and federated learning.
        "RunChunk",
        "LearnRequest",
        # Data owners.
        "AskAllele",
        "AskOverlap",
        "AskRange",
        "AskStatistic",
        "DescribeData",
        "PollProgram",
        "RunAtData",
    }
)


def is_application_work(method: Callable[..., Any], message_type: type[Message]) -> bool:
    """Return False for a behavior that only does the work of agentbus itself."""
    name = full_name(message_type)
    is_own = str(getattr(method, "__module__", "")).startswith("agentbus.") and name.startswith(WIRE_PACKAGE)
    return not is_own or name.removeprefix(WIRE_PACKAGE) in APPLICATION_REQUESTS

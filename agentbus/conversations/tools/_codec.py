"""The messages by which agents offer their tools to one another. Received offers are not trusted."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, cast

from ...wire.v1.tools_pb2 import CallTool, FindTools, FoundTools, OfferedTool, ToolApproval, ToolResult
from .._chat_types import ToolDefinition

__all__ = ["CallTool", "FindTools", "FoundTools", "OfferedTool", "ToolApproval", "ToolResult", "decode", "encode"]

NAME = re.compile(r"[A-Za-z0-9_-]{1,64}")
"""The tool names that model servers accept."""
LONGEST_S = 86_400.0
"""Upper bound for the timeout that another agent's tool declares."""


def encode(offer: ToolDefinition, timeout_s: float) -> OfferedTool:
    """Encode a tool and its timeout for other agents."""
    schema = json.dumps(offer.schema, ensure_ascii=False)
    return OfferedTool(name=offer.name, description=offer.description, schema=schema, timeout_s=timeout_s)


def decode(found: FoundTools) -> Iterator[tuple[ToolDefinition, float]]:
    """Yield the offered tools with their timeouts, and skip the tools that no model can call."""
    for tool in found.tools:
        try:
            schema: Any = json.loads(tool.schema)
        except (ValueError, RecursionError):
            continue
        if NAME.fullmatch(tool.name) and isinstance(schema, dict) and 0 < tool.timeout_s <= LONGEST_S:
            yield ToolDefinition(tool.name, tool.description, cast("dict[str, Any]", schema)), tool.timeout_s

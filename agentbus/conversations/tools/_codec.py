"""The messages by which agents offer their tools to one another. Received offers are not trusted."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, cast

from ...wire.v1.tools_pb2 import (
    CallTool,
    FindTools,
    FoundTools,
    OfferedTool,
    RecordedToolCall,
    ToolApproval,
    ToolResult,
)
from .._chat_types import ToolDefinition

__all__ = [
    "CallTool",
    "FindTools",
    "FoundTools",
    "OfferedTool",
    "RecordedToolCall",
    "ToolApproval",
    "ToolResult",
    "decode",
    "encode",
]

NAME = re.compile(r"[A-Za-z0-9_-]{1,64}")
"""The tool names that model servers accept."""
LONGEST_S = 86_400.0
"""Upper bound for the timeout that another agent's tool declares."""
LONGEST_APPROVAL_S = 30 * 86_400.0
"""Upper bound for the time that it declares for an approval."""
ANNOTATIONS = {
    "title": str,
    "readOnlyHint": bool,
    "destructiveHint": bool,
    "idempotentHint": bool,
    "openWorldHint": bool,
}
"""The tool annotations of MCP, and their types."""


@dataclass(frozen=True, slots=True)
class ToolOffer(ToolDefinition):
    """A tool's definition, with the information that is meant for programs instead of models.

    Attributes:
        annotations: Some of `ANNOTATIONS`. They are claims of the tool's owner.
        output_schema: The JSON Schema of the result, if the result is an object.
        approval_s: The time that a call may wait for its approval, as another agent has declared it.
    """

    annotations: Mapping[str, Any] = field(default_factory=dict[str, Any])
    output_schema: Mapping[str, Any] | None = None
    approval_s: float = 0.0


def encode(offer: ToolDefinition, timeout_s: float, approval_s: float = 0.0) -> OfferedTool:
    """Encode a tool and its timeout for other agents."""
    schema = json.dumps(offer.schema, ensure_ascii=False)
    tool = OfferedTool(name=offer.name, description=offer.description, schema=schema, timeout_s=timeout_s)
    tool.approval_s = approval_s
    if isinstance(offer, ToolOffer):
        tool.annotations = json.dumps(dict(offer.annotations)) if offer.annotations else ""
        tool.output_schema = json.dumps(offer.output_schema) if offer.output_schema else ""
    return tool


def decode(found: FoundTools) -> Iterator[tuple[ToolOffer, float]]:
    """Yield the offered tools with their timeouts, and skip the tools that no model can call."""
    for tool in found.tools:
        schema, output = _object(tool.schema), _object(tool.output_schema) or {}
        if NAME.fullmatch(tool.name) and schema is not None and 0 < tool.timeout_s <= LONGEST_S:
            given = _object(tool.annotations) or {}
            hints = {name: given[name] for name, kind in ANNOTATIONS.items() if isinstance(given.get(name), kind)}
            output = output if output.get("type") == "object" else None
            approval_s = min(LONGEST_APPROVAL_S, max(0.0, tool.approval_s))
            yield ToolOffer(tool.name, tool.description, schema, hints, output, approval_s), tool.timeout_s


def structured_content(result: ToolResult, offer: ToolOffer) -> dict[str, Any] | None:
    """Return the data of a result, or None if the result is only text."""
    if result.structured:
        return _object(result.structured)
    return _object(result.text) if offer.output_schema and not result.failed else None


def _object(text: str) -> dict[str, Any] | None:
    """Parse a JSON object. JSON has no NaN and no infinities, so these become None."""
    try:
        value: Any = json.loads(text, parse_constant=lambda _: None) if text else None
    except ValueError, RecursionError:
        return None
    return cast("dict[str, Any]", value) if isinstance(value, dict) else None

"""What all turns of a hosted graph share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from inspect import isawaitable
from typing import Any

from langchain_core.tools import BaseTool
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

from .._wire_messages import Ask


@dataclass(frozen=True, slots=True, kw_only=True)
class HostedGraph:
    """A graph, what was read from it once, and the options that `Hosted` describes."""

    graph: Any
    serializer: JsonPlusSerializer
    tools: Mapping[str, BaseTool]
    tool_nodes: frozenset[str]
    has_breakpoints: bool
    to_input: Callable[[Ask], Any] | None
    to_answer: Callable[[Any], Any] | None
    stream_nodes: frozenset[str] | None
    own_checkpointer: bool
    approve_interrupts: bool


async def call_option(function: Callable[[Any], Any], argument: object) -> Any:
    """Call ``to_input`` or ``to_answer``, which may be async."""
    result = function(argument)
    return await result if isawaitable(result) else result

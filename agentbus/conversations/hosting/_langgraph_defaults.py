"""Finds the tools of a graph, so that an approver sees their default arguments."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from langchain_core.utils.function_calling import convert_to_openai_tool
from langgraph.prebuilt import ToolNode

from .._chat_types import ToolDefinition
from ..tools._argument_defaults import OMITTED, Schema, with_defaults
from ._pauses import PausedCall


def shown_arguments(call: PausedCall, graph: Any, offers: Sequence[ToolDefinition]) -> Mapping[str, Any]:
    """Add the omitted arguments to a call. If equally named tools disagree about a default, its value is not shown."""
    name, written = call
    schemas = list(_schemas(graph, name)) or [each.schema for each in offers if each.name == name]
    shown: dict[str, Any] = {}
    for schema in schemas:
        for field, value in with_defaults(written, schema).items():
            shown[field] = value if shown.get(field, value) == value else written.get(field, OMITTED)
    return shown or written


def _schemas(graph: Any, name: str) -> Iterator[Schema]:
    for each in (graph, *(subgraph for _, subgraph in graph.get_subgraphs(recurse=True))):
        for node in getattr(each, "nodes", {}).values():
            runnable = getattr(node.bound, "runnable", node.bound)  # `with_fallbacks` wraps a node.
            if isinstance(runnable, ToolNode) and name in runnable.tools_by_name:
                yield convert_to_openai_tool(runnable.tools_by_name[name])["function"].get("parameters", {})

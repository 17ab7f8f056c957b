"""Gives the tools of several agents names that are unique, and that the providers of models accept."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from mcp_types import Tool

from ._catalog import CatalogEntry

LONGEST = 64
ASK_SCHEMA: dict[str, Any] = {
    "type": "object",
    "properties": {
        "text": {"type": "string", "description": "The question."},
        "session": {"type": "string", "description": "Any name. Questions with the same name share a conversation."},
    },
    "required": ["text"],
}


@dataclass(frozen=True, slots=True)
class ServedTool:
    """A tool as MCP lists it. `name` is its name at the agent, or empty for the tool that sends an `Ask`."""

    agent: str
    name: str
    listed: Tool


def served_tools(entries: Mapping[str, CatalogEntry]) -> dict[str, ServedTool]:
    """Name all tools. A name that several agents use becomes ``AGENT_NAME`` for each of them."""
    tools: dict[str, ServedTool] = {}

    def add(wanted: str, agent: str, name: str, description: str, schema: Mapping[str, Any]) -> None:
        if wanted in tools or len(wanted) > LONGEST:
            wanted = f"{wanted[: LONGEST - 9]}_{sha256(f'{agent}.{name}'.encode()).hexdigest()[:8]}"
        listed = Tool(name=wanted, description=description, input_schema={**schema, "type": "object"})
        tools[wanted] = ServedTool(agent, name, listed)

    for agent, entry in entries.items():
        if entry.chat:
            about = (f"Asks the agent {agent}.", entry.description.doc, entry.chat.doc)
            add(f"ask_{agent}", agent, "", "\n\n".join(filter(None, about)), ASK_SCHEMA)
    uses = Counter([*tools, *(tool.name for entry in entries.values() for tool in entry.tools)])
    for agent, entry in entries.items():
        for tool in entry.tools:
            wanted = tool.name if uses[tool.name] == 1 else f"{agent}_{tool.name}"
            add(wanted, agent, tool.name, tool.description, tool.schema)
    return tools

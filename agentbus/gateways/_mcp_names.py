"""Gives the tools of several agents names that are unique, stable, and accepted by the providers of models.

An MCP client keeps its list of tools, so a name must never come to mean another agent's tool. The gateway's bucket
therefore records the first owner of each name, for all processes and for ever. A tool gets the first of these names
that is free: its own name, ``AGENT_NAME``, and ``AGENT_NAME_HASH``. The last name needs no record, so it also serves
while the storage is unavailable.

If several tools with the same name are first seen at the same time, each gets its agent's prefix. A name above 64
characters is shortened, and ends with a hash. A name with a hash stays valid when the storage returns. Gateways with
different names have separate records.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from mcp_types import Tool, ToolAnnotations

from ..agents._handler_context import Context
from ..conversations.tools._codec import NAME, ToolOffer
from ..errors import AgentBusError, Conflict, error_text
from ._catalog import CatalogEntry
from ._store import GatewayStore

LONGEST = 64
STORAGE_S = 5.0
RETRY_S = 10.0
ASK_SCHEMA: dict[str, Any] = {
    "type": "object",
    "properties": {
        "text": {"type": "string", "description": "The question."},
        "session": {"type": "string", "description": "Any name. Questions with the same name share a conversation."},
    },
    "required": ["text"],
}

ToolId = tuple[str, str]
"""The agent, and the tool's name at the agent. That name is empty for the tool that sends an `Ask`."""


@dataclass(frozen=True, slots=True)
class ServedTool:
    """A tool as MCP lists it. `offer` is None for the tool that sends an `Ask`."""

    agent: str
    offer: ToolOffer | None
    listed: Tool


class ToolNames:
    """The owners of the names, as far as this process knows them."""

    def __init__(self, ctx: Context, store: GatewayStore) -> None:
        self._ctx, self._store = ctx, store
        self._owners: dict[str, ToolId] = {}
        self._names: dict[ToolId, str] = {}
        self._claiming = asyncio.Lock()
        self._retry_at = 0.0

    def owner(self, name: str, entries: Mapping[str, CatalogEntry]) -> ToolId | None:
        """Return the tool that a name means, which may be a tool of an agent that is not running."""
        return self._owners.get(name) or next((tool for tool in _ids(entries) if _hashed(tool) == name), None)

    def is_complete(self, entries: Mapping[str, CatalogEntry]) -> bool:
        return all(tool in self._names for tool in _ids(entries))

    def served(self, entries: Mapping[str, CatalogEntry]) -> dict[ToolId, ServedTool]:
        def name(tool: ToolId) -> str:
            return self._names.get(tool) or _hashed(tool)

        tools: dict[ToolId, ServedTool] = {}
        for agent, entry in entries.items():
            if entry.chat:
                about = "\n\n".join(filter(None, (f"Asks the agent {agent}.", entry.description.doc, entry.chat.doc)))
                listed = Tool(name=name((agent, "")), description=about, input_schema=ASK_SCHEMA)
                tools[agent, ""] = ServedTool(agent, None, listed)
            for offer in entry.tools:
                tools[agent, offer.name] = ServedTool(agent, offer, _listed(name((agent, offer.name)), offer))
        return tools

    async def claim(self, entries: Mapping[str, CatalogEntry]) -> None:
        """Store a name for each tool that has none. If several new tools want one name, each gets its prefix."""
        async with self._claiming:
            if self.is_complete(entries) or self._ctx.now() < self._retry_at:
                return
            try:
                async with asyncio.timeout(STORAGE_S):
                    await self._load()
                wishes = Counter(map(_plain, _ids(entries)))
                for tool in _ids(entries):
                    is_contested = bool(tool[1]) and wishes[_plain(tool)] > 1
                    for name in (*(() if is_contested else (_plain(tool),)), _prefixed(tool), _hashed(tool)):
                        if tool not in self._names and name not in self._owners:
                            await self._create(_shortened(name, tool) if len(name) > LONGEST else name, tool)
            except (AgentBusError, TimeoutError) as error:
                self._retry_at = self._ctx.now() + RETRY_S
                self._ctx.log.warning(
                    "cannot store the names of new MCP tools, so they end with a hash", error=error_text(error)
                )

    async def look_up(self, name: str) -> None:
        """Read the owner of an unknown name. Two processes may have given one tool two names at the same time."""
        if name not in self._owners and NAME.fullmatch(name) and self._ctx.now() >= self._retry_at:
            with suppress(AgentBusError, TimeoutError):
                async with asyncio.timeout(STORAGE_S):
                    if entry := await (await self._store.own()).get(f"{self._ctx.me}.names.{name}"):
                        self._note(name, entry.value)

    async def _load(self) -> None:
        for bucket in reversed(await self._store.all()):
            for entry in await bucket.entries(f"{self._ctx.me}.names.*"):
                self._note(entry.key.rpartition(".")[2], entry.value)

    async def _create(self, name: str, tool: ToolId) -> None:
        bucket, key, value = await self._store.own(), f"{self._ctx.me}.names.{name}", json.dumps(tool).encode()
        try:
            await bucket.create(key, value)
        except Conflict:  # Another process was first.
            if (entry := await bucket.get(key, confirmed=True)) is None:
                raise
            value = entry.value
        self._note(name, value)

    def _note(self, name: str, value: bytes) -> None:
        agent, tool = json.loads(value)
        self._names.setdefault(self._owners.setdefault(name, (agent, tool)), name)


def _ids(entries: Mapping[str, CatalogEntry]) -> Iterator[ToolId]:
    yield from ((agent, "") for agent, entry in entries.items() if entry.chat)
    yield from ((agent, tool.name) for agent, entry in entries.items() for tool in entry.tools)


def _plain(tool: ToolId) -> str:
    return tool[1] or f"ask_{tool[0]}"


def _prefixed(tool: ToolId) -> str:
    return f"{tool[0]}_{_plain(tool)}"


def _hashed(tool: ToolId) -> str:
    return _shortened(_prefixed(tool), tool)


def _shortened(name: str, tool: ToolId) -> str:
    return f"{name[: LONGEST - 9]}_{sha256('.'.join(tool).encode()).hexdigest()[:8]}"


def _listed(name: str, offer: ToolOffer) -> Tool:
    return Tool(
        name=name,
        description=offer.description,
        input_schema={**offer.schema, "type": "object"},
        output_schema=dict(offer.output_schema) if offer.output_schema else None,
        annotations=ToolAnnotations.model_validate(offer.annotations) if offer.annotations else None,
    )

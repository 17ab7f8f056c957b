"""How these tests ask a model: over HTTP, of a scripted server."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from agentbus.conversations._chat_types import AnswerPiece, Provider, Said, ToolDefinition
from agentbus.conversations.models import Model
from agentbus.conversations.models._declaration import OpenModel
from agentbus.conversations.models._function_model import Function
from agentbus.conversations.models._scripted_server import ScriptedServer

KEY = "sk-a-key-of-nobody-0123456789"
HELLO = (Said("system", "Be brief."), Said("user", "Hello"))
LOOKUP = ToolDefinition("lookup", "Finds pages.", {"type": "object", "properties": {"query": {"type": "string"}}})


async def answer(
    model: Provider, said: Sequence[Said] = HELLO, offers: Sequence[ToolDefinition] = ()
) -> list[AnswerPiece | None]:
    """All pieces."""
    return [piece async for piece in model.chat(said, offers)]


@asynccontextmanager
async def served(script: Function | None = None, **options: Any) -> AsyncIterator[tuple[ScriptedServer, OpenModel]]:
    """A scripted server, and a model that is there."""
    async with ScriptedServer(script, strict=True) as server:
        model = Model("any", url=server.url, key=KEY, **options).open()
        try:
            yield server, model
        finally:
            await model.aclose()

"""Agents that use a shared language model from separate processes."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Any

from openai import AsyncOpenAI

from agentbus import Agent, Context, Node, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.conversations._chat_types import Said
from agentbus.conversations.sharing import SharedModel

from ..child import Channel

WAIT_S = 900.0
TOOL_S = 0.15
"""The duration of a tool call, in seconds."""
HISTORY = [Said(role, "word " * 40) for _ in range(10) for role in ("user", "assistant")]
"""The messages in a session before the timed question."""
WARM = 10
"""The number of warm-up questions, which are not counted."""


class Clerk(Agent):
    """Answers in durable turns, with a shared model and two tools. Each call of a tool adds two lines to a file."""

    model = Model(to="model")

    def __init__(self, log: str) -> None:
        self._log = Path(log)

    @tool
    async def find(self, order: str) -> str:
        """Finds an order."""
        return await self._work("find", order)

    @tool
    async def pay(self, order: str) -> str:
        """Pays an order."""
        return await self._work("pay", order)

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.find, self.pay]):
                yield part

    async def _work(self, name: str, order: str) -> str:
        self._note("begun", name, order)
        await asyncio.sleep(TOOL_S)
        self._note("done", name, order)
        return f"{name} done"

    def _note(self, what: str, name: str, order: str) -> None:
        with self._log.open("a") as file:
            file.write(f"{time.monotonic():.6f} {what} {name} {order}\n")


async def host(channel: Channel, *, url: str, server: str) -> dict[str, Any]:
    """Hosts the model."""
    async with Node(url, agents=[Model("any", url=server)]):
        channel.tell("ready")
        await channel.told(timeout_s=WAIT_S)
    return {}


async def clerks(channel: Channel, *, url: str, log: str, names: list[str]) -> dict[str, Any]:
    """Host clerks with the given names. Add a clerk for each name that the parent sends, until a name is empty."""
    async with Node(url, agents={name: Clerk(log) for name in names}) as node:
        channel.tell("ready")
        while name := (await channel.told(timeout_s=WAIT_S))["name"]:
            await node.add(Clerk(log), name=name)
            channel.tell("ready")
    return {}


class Timer(Agent):
    """Queries a server in several ways in turn, and yields the milliseconds to the first token as JSON."""

    def __init__(self, server: str) -> None:
        self._client = AsyncOpenAI(base_url=server, api_key="none")
        self._models = {"own": Model("any", url=server), "shared": Model(to="model")}

    @rpc(Ask, Part)
    async def time(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        for number in range(WARM + int(ask.text)):
            question = Said("user", f"question {number}")
            times = {
                "alone_ms": await _first_ms(self._alone([question])),
                "shared_ms": await _first_ms(SharedModel(ctx, "model", "s").chat([question], ())),
                "alone_history_ms": await _first_ms(self._alone([*HISTORY, question])),
            }
            for name, model in self._models.items():
                async with ctx.session("") as session:
                    await session.add(*HISTORY)
                    times[f"talk_{name}_ms"] = await _first_ms(model.talk(session, question.text))
            if number >= WARM:
                yield Part(text=json.dumps(times))

    async def _alone(self, said: Sequence[Said]) -> AsyncGenerator[object]:
        messages: Any = [{"role": each.role, "content": each.text} for each in said]
        asked = self._client.chat.completions.create(model="any", messages=messages, stream=True)
        async with await asked as stream:
            async for chunk in stream:
                if chunk.choices and chunk.choices[0].delta.content:
                    yield chunk


async def _first_ms(pieces: AsyncGenerator[object]) -> float:
    begun = time.perf_counter()
    async with aclosing(pieces):
        await anext(pieces)
        found = 1000 * (time.perf_counter() - begun)
        async for _ in pieces:
            pass
    return found


async def first_words(channel: Channel, *, url: str, server: str, count: int) -> dict[str, Any]:
    """Time `count` questions of each kind."""
    async with Node(url, agents=[Timer(server)]) as node:
        async with node.stream(Ask(text=str(count)), Part, to="timer") as answer:
            rounds = [json.loads(part.text) async for part in answer]
        return {name: [times[name] for times in rounds] for name in rounds[0]}

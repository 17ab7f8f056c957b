"""A durable turn with three steps, of which 64 can run at once. This module also runs with 0.4.0."""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import count
from typing import Any

from agentbus import Agent, Context, Message, Node, rpc

from ..child import Channel
from .client import LIFETIME_S, TIMEOUT_S, serve_callers


class Number(Message, package="bench.turns"):
    value: int


async def increment(number: int) -> int:
    return number + 1


class Adder(Agent):
    @rpc(Number, Number, durable=True, concurrency=64, join=lambda parts: parts[-1])
    async def add(self, number: Number, ctx: Context) -> AsyncIterator[Number]:
        value = number.value
        for name in ("first", "second", "third"):
            value = await ctx.step(name, increment, value)
        yield Number(value=value)


async def host(channel: Channel, url: str) -> dict[str, Any]:
    async with Node(url, agents=[Adder()]):
        channel.ready()
        return await channel.told(timeout_s=LIFETIME_S)


async def client(channel: Channel, url: str, has_ids: bool) -> dict[str, Any]:
    ids = count()

    async def turn(number: int) -> int:
        options: dict[str, Any] = {"id": f"turn-{next(ids)}"} if has_ids else {}
        return (await node.request(Number(value=number), Number, to="adder", timeout_s=TIMEOUT_S, **options)).value

    async with Node(url) as node:
        return await serve_callers(channel, turn, added=3)

"""Durable turns that a client submits and signals, and an agent that takes permits as fast as it can."""

from __future__ import annotations

import asyncio
import os
import time
from typing import Any

from agentbus import Agent, Context, Message, Node, rpc
from agentbus.middleware import limit

from ..child import Channel
from .client import LIFETIME_S
from .workflow_client import Work, note_start, serve_orders

AGENT = "workflows"


class Call(Message, package="bench.workflows"):
    starts: str
    label: str
    hold_s: float
    urgency: int
    tenant: str
    sent_s: float


class Review(Message, package="bench.workflows"):
    call: Call


class Decision(Message, package="bench.workflows"):
    sent_s: float


class Done(Message, package="bench.workflows"):
    pass


async def run_call(call: Call) -> Done:
    note_start(call.starts, call.label, call.sent_s)
    await asyncio.sleep(call.hold_s)
    return Done()


class Unlimited(Agent):
    @rpc(Call, Done, durable=True)
    async def call(self, call: Call, ctx: Context) -> Done:
        return await run_call(call)

    @rpc(Review, Done, durable=True, signals=(Decision,))
    async def review(self, review: Review, ctx: Context) -> Done:
        call = review.call
        note_start(call.starts, "waiting", call.sent_s)
        decision = await ctx.receive(Decision, timeout_s=LIFETIME_S)
        note_start(call.starts, call.label, decision.sent_s)
        return Done()


def create_limited(rate: int | None, running: int | None) -> Agent:
    class Limited(Agent):
        @rpc(Call, Done, durable=True, priority="urgency", tenant="tenant", middleware=(limit(rate, running=running),))
        async def call(self, call: Call, ctx: Context) -> Done:
            return await run_call(call)

    return Limited()


def host_name(pid: int) -> str:
    return f"host-{pid}"


async def host(channel: Channel, url: str, rate: int | None = None, running: int | None = None) -> dict[str, Any]:
    agent = create_limited(rate, running) if rate or running else Unlimited()
    async with Node(url, name=host_name(os.getpid()), agents={AGENT: agent}):
        channel.ready()
        return await channel.told(timeout_s=LIFETIME_S)


async def permit_taker(channel: Channel, url: str, starts: str, rate: int, callers: int) -> dict[str, Any]:
    """Run limited steps in a loop, from the parent's first message until the process is killed."""

    async def note() -> None:
        note_start(starts, "permit", 0.0)

    class Taker(Agent):
        api = limit(rate)

        @rpc(Done, Done, concurrency=callers)
        async def take(self, request: Done, ctx: Context) -> Done:
            while True:
                await ctx.step("call", note, limit=self.api)

    async with Node(url, agents=[Taker()]) as node:
        channel.ready()
        await channel.told(timeout_s=LIFETIME_S)
        await asyncio.gather(*(node.request(Done(), Done, to="taker", timeout_s=LIFETIME_S) for _ in range(callers)))
    return {}


class Client:
    def __init__(self, node: Node, starts: str) -> None:
        self._node = node
        self._starts = starts

    async def submit(self, workflow_id: str, work: Work) -> None:
        call = Call(
            starts=self._starts,
            label=work.label,
            hold_s=work.hold_s,
            urgency=int(work.is_urgent),
            tenant=work.tenant,
            sent_s=time.monotonic(),
        )
        if work.method == "call":
            await self._node.submit(Unlimited.call, call, to=AGENT, id=workflow_id)
        else:
            await self._node.submit(Unlimited.review, Review(call=call), to=AGENT, id=workflow_id)

    async def signal(self, workflow_id: str) -> None:
        decision = Decision(sent_s=time.monotonic())
        await self._node.turn(Unlimited.review, to=AGENT, id=workflow_id).signal(decision)


async def client(channel: Channel, url: str, starts: str) -> dict[str, Any]:
    async with Node(url) as node:
        return await serve_orders(channel, Client(node, starts))

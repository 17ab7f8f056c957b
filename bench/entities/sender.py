"""The process that sends the workloads of `id_rates`. It also runs with earlier versions of agentbus."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import NoReturn
from uuid import uuid4

from agentbus import Agent, Context, Message, Node, on
from agentbus.collector import short_pauses
from agentbus.security import Identity

from ..child import Channel
from ..failover.fleet import PATIENCE_S
from .contender import LIFETIME_S, for_each
from .counter import NAME, Add, Change, Count

REQUESTS = "requests"
REQUESTS_WITH_IDS = "requests with ids"
EVENTS = "events"
RELAYED_EVENTS = "relayed events"


class Burst(Message, package="bench.entities"):
    keys: list[int]


class Relay(Agent):
    """Publishes events from a durable handler, which gives each event an id."""

    @on(Burst, durable="relay")
    async def relay(self, burst: Burst, ctx: Context) -> None:
        await for_each(burst.keys, lambda key: ctx.publish(Add(key=key), durable=True))


async def _send(node: Node, workload: str, keys: list[int]) -> None:
    async def request(key: int) -> None:
        change = Change(key=key, amount=1)
        if workload == REQUESTS_WITH_IDS:
            await node.request(change, Count, to=NAME, timeout_s=PATIENCE_S, id=uuid4().hex)
        else:
            await node.request(change, Count, to=NAME, timeout_s=PATIENCE_S)

    if workload == RELAYED_EVENTS:
        await node.publish(Burst(keys=keys), durable=True)
    elif workload == EVENTS:
        await for_each(keys, lambda key: node.publish(Add(key=key), durable=True))
    else:
        await for_each(keys, request)


async def serve(channel: Channel, identity: str) -> NoReturn:
    async with AsyncExitStack() as stack:
        stack.enter_context(short_pauses())
        node = await stack.enter_async_context(Node(identity=Identity.load(identity), agents=[Relay()]))
        channel.ready()
        while True:
            asked = await channel.told(timeout_s=LIFETIME_S)
            await _send(node, asked["workload"], [number % asked["keys"] for number in range(asked["count"])])
            channel.tell("sent")

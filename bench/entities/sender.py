"""The process that sends the workloads of `id_rates`. It also runs with earlier versions of agentbus."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import NoReturn
from uuid import uuid4

from agentbus import Agent, Context, Message, Node, on, rpc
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
RELAYED_REQUESTS = "relayed requests"
FORWARDED_EVENTS = "forwarded events"
TURNS = "turns"


class Burst(Message, package="bench.entities"):
    keys: list[int]


class Sale(Message, package="bench.entities"):
    key: int


class Parcel(Message, package="bench.entities"):
    key: int


class Shipped(Message, package="bench.entities"):
    key: int


async def _price(key: int) -> int:
    return key + 1


async def _add_one(key: int, ctx: Context) -> Count:
    return await ctx.request(Change(key=key, amount=1), Count, to=NAME, timeout_s=PATIENCE_S)


class Relay(Agent):
    """Sends events and requests from stored work, which gives each message an id."""

    def __init__(self) -> None:
        self.finished_sales = asyncio.Semaphore(0)
        self.may_ship = asyncio.Event()
        self.shipped_parcels = asyncio.Semaphore(0)

    @on(Parcel, durable="parcels")
    async def ship(self, parcel: Parcel, ctx: Context) -> None:
        await self.may_ship.wait()
        await ctx.publish(Shipped(key=parcel.key), durable=True)
        self.shipped_parcels.release()

    @on(Burst, durable="relay")
    async def relay(self, burst: Burst, ctx: Context) -> None:
        await for_each(burst.keys, lambda key: ctx.publish(Add(key=key), durable=True))

    @on(Sale, durable="sales", concurrency=64)
    async def forward(self, sale: Sale, ctx: Context) -> None:
        await _add_one(sale.key, ctx)
        self.finished_sales.release()

    @rpc(Sale, Count, durable=True, concurrency=64)
    async def sell(self, sale: Sale, ctx: Context) -> AsyncIterator[Count]:
        await ctx.step("price", _price, sale.key)
        await ctx.step("tax", lambda: _price(sale.key))
        yield await ctx.step("book", _add_one, sale.key, ctx)


async def _ship_backlog(node: Node, relay: Relay, keys: list[int]) -> float:
    """Return the seconds in which a durable handler publishes one event for each event of a backlog."""
    relay.may_ship.clear()
    await for_each(keys, lambda key: node.publish(Parcel(key=key), durable=True))
    started_s = time.perf_counter()
    relay.may_ship.set()
    for _ in keys:
        await relay.shipped_parcels.acquire()
    return time.perf_counter() - started_s


async def _send(node: Node, relay: Relay, workload: str, keys: list[int]) -> None:
    async def request(key: int) -> None:
        change = Change(key=key, amount=1)
        if workload == REQUESTS_WITH_IDS:
            await node.request(change, Count, to=NAME, timeout_s=PATIENCE_S, id=uuid4().hex)
        else:
            await node.request(change, Count, to=NAME, timeout_s=PATIENCE_S)

    async def sale(key: int) -> None:
        await node.publish(Sale(key=key), durable=True)
        await relay.finished_sales.acquire()

    async def turn(key: int) -> None:
        async with node.stream(Sale(key=key), Count, to="relay", id=uuid4().hex) as chunks:
            async for _ in chunks:
                pass

    if workload == TURNS:
        await for_each(keys, turn)
    elif workload == RELAYED_REQUESTS:
        await for_each(keys, sale)
    elif workload == RELAYED_EVENTS:
        await node.publish(Burst(keys=keys), durable=True)
    elif workload == EVENTS:
        await for_each(keys, lambda key: node.publish(Add(key=key), durable=True))
    else:
        await for_each(keys, request)


async def serve(channel: Channel, url: str, identity: str | None) -> NoReturn:
    relay = Relay()
    agents = {"relay": relay}
    node = Node(identity=Identity.load(identity), agents=agents) if identity else Node(url, name="b", agents=agents)
    async with AsyncExitStack() as stack:
        stack.enter_context(short_pauses())
        await stack.enter_async_context(node)
        channel.ready()
        while True:
            asked = await channel.told(timeout_s=LIFETIME_S)
            keys = [number % asked["keys"] for number in range(asked["count"])]
            if asked["workload"] == FORWARDED_EVENTS:
                channel.tell("sent", took_s=await _ship_backlog(node, relay, keys))
            else:
                await _send(node, relay, asked["workload"], keys)
                channel.tell("sent")

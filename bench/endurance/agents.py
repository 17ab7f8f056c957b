"""A small shop whose own state does not grow, so that any growth of its processes comes from agentbus."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable
from contextlib import suppress
from itertools import count
from pathlib import Path

from agentbus import Agent, AgentBusError, Context, Message, every, lifespan, on, on_start, rpc
from agentbus.entities import Entity, EntityContext, reminder
from agentbus.storage import Bucket, CheckpointedAgent

REQUESTS_PER_S = 10
REQUESTS_PER_ORDER = 10
BUCKET = "receipts"
COUNTS = "counts.json"


class Quote(Message, package="bench.endurance"):
    cents: int


class Placed(Message, package="bench.endurance"):
    order: str


class Closed(Message, package="bench.endurance"):
    order: str


class Totals(Message, package="bench.endurance"):
    placed: int
    closed: int


class Worker(Agent):
    """Answers requests, and stores an expiring key for each order."""

    @on_start
    async def open_bucket(self, ctx: Context) -> None:
        self._receipts = await Bucket.open(ctx.transport, BUCKET, realm=ctx.realm, timeout_s=60)

    @rpc(Quote, Quote)
    async def quote(self, quote: Quote, ctx: Context) -> Quote:
        return quote

    @on(Placed, durable="receipts")
    async def store_receipt(self, placed: Placed, ctx: Context) -> None:
        await self._receipts.put(f"worker.{placed.order}", b"paid", ttl_s=60)
        await ctx.publish(Quote(cents=1), topic="stored")


class Orders(Entity):
    """Has a new key for each order, and deletes it after five seconds."""

    state = Placed

    @on(Placed, key="order")
    async def place(self, placed: Placed, ctx: EntityContext[Placed]) -> None:
        ctx.state = placed
        ctx.remind("close", Closed(order=placed.order), after_s=5)

    @reminder(Closed)
    async def close(self, closed: Closed, ctx: EntityContext[Placed]) -> None:
        ctx.delete()
        await ctx.publish(closed, durable=True)


class Books(CheckpointedAgent):
    """Counts the orders as a singleton."""

    singleton = True

    def __init__(self) -> None:
        self._totals = Totals(placed=0, closed=0)

    def snapshot(self) -> Totals:
        return self._totals

    def restore(self, state: bytes) -> None:
        self._totals = Totals.FromString(state)

    @on(Placed, durable="placed")
    async def count_placed(self, placed: Placed, ctx: Context) -> None:
        self._totals.placed += 1

    @on(Closed, durable="closed")
    async def count_closed(self, closed: Closed, ctx: Context) -> None:
        self._totals.closed += 1

    @rpc(Totals, Totals, read_only=True)
    async def totals(self, request: Totals, ctx: Context) -> Totals:
        return self._totals


class Customers(Agent):
    """Sends requests and orders at a constant rate, and writes the counts of finished work to a file."""

    def __init__(self) -> None:
        self._counts = Counter[str]()

    @lifespan
    async def send(self, ctx: Context) -> None:
        async with asyncio.TaskGroup() as calls:
            for number in count():
                calls.create_task(self._count("requests", ctx.request(Quote(cents=number), Quote, to="worker")))
                if number % REQUESTS_PER_ORDER == 0:
                    calls.create_task(self._count("events", ctx.publish(Placed(order=f"o{number}"), durable=True)))
                await asyncio.sleep(1 / REQUESTS_PER_S)

    async def _count(self, kind: str, call: Awaitable[object]) -> None:
        try:
            await call
        except AgentBusError:
            kind = "failed"
        self._counts[kind] += 1

    @on(Quote, topic="stored")
    async def count_key(self, quote: Quote, ctx: Context) -> None:
        self._counts["keys"] += 1

    @every(5.0)
    async def record(self, ctx: Context) -> None:
        with suppress(AgentBusError):  # The singleton cannot reply during a takeover.
            totals = await ctx.request(Totals(placed=0, closed=0), Totals, to="books")
            self._counts["singleton"], self._counts["entities"] = totals.placed, totals.closed
        _replace(Path(COUNTS), json.dumps(self._counts))


def _replace(file: Path, text: str) -> None:
    new = file.with_suffix(".new")
    new.write_text(text, "utf-8")
    new.replace(file)

"""Agents that call an outside service under a limit, and a record of these calls."""

import asyncio
from bisect import bisect_left
from itertools import pairwise

from agentbus import Agent, Message, on, rpc
from agentbus._turns._limits._codec import LimitRecord
from agentbus.storage._key_value_bucket import Bucket


class Lookup(Message, package="tests.limits"):
    text: str = ""
    seconds: float = 0.0
    tenant: str = ""
    priority: int = 0


class Throttled(Exception):
    status_code = 429

    def __init__(self, seconds):
        self.headers = {"Retry-After": str(seconds)}


class Service:
    """Records when each call starts, and how many calls run at once."""

    def __init__(self):
        self.starts, self.texts, self.finished, self.errors = [], [], [], []
        self.running = []  # the node of each running call
        self.most_running = 0

    async def call(self, lookup, ctx):
        self.starts.append(ctx.now())
        self.texts.append(lookup.text)
        if self.errors:
            raise self.errors.pop(0)
        self.running.append(ctx.node)
        self.most_running = max(self.most_running, len(self.running))
        try:
            if lookup.seconds:
                await asyncio.sleep(lookup.seconds)
            self.finished.append(lookup.text)
        finally:
            self.running.remove(ctx.node)

    def peak(self, period_s=1.0):
        """The most starts in any period."""
        return max(bisect_left(self.starts, at + period_s - 1e-6) - index for index, at in enumerate(self.starts))

    def longest_gap_s(self, after_s):
        return max(later - earlier for earlier, later in pairwise(self.starts) if later > after_s)


def handlers(service, limit, concurrency=8):
    """An agent whose live request and durable event share a limit."""

    class Api(Agent):
        api = limit

        @rpc(Lookup, Lookup, middleware=(api,), concurrency=concurrency)
        async def ask(self, lookup, ctx):
            await service.call(lookup, ctx)
            return lookup

        @on(Lookup, durable="lookups", middleware=(api,), concurrency=concurrency, max_deliver=1)
        async def hear(self, lookup, ctx):
            await service.call(lookup, ctx)

    return Api


def turns(body, limit, *, as_middleware=False, **options):
    """An agent with a durable method, which awaits `body(agent, lookup, ctx)`."""

    class Api(Agent):
        api = limit

        @rpc(Lookup, Lookup, durable=True, middleware=(api,) if as_middleware else (), **options)
        async def ask(self, lookup, ctx):
            await body(self, lookup, ctx)
            return lookup

    return Api


async def start(sim, kind, names="abc"):
    """Start the copies of an agent, and return a further node."""
    for name in names:
        await sim.node(name, agents={"api": kind()})
    return await sim.node("web")


async def publish(web, count, **fields):
    for number in range(count):
        await web.publish(Lookup(text=str(number), **fields), durable=True)


def ask(web, text="", timeout_s=3600, **fields):
    return asyncio.ensure_future(web.request(Lookup(text=text, **fields), Lookup, to="api", timeout_s=timeout_s))


async def keeper_of(web):
    """The name of the node that keeps the limit."""
    entry = await (await Bucket.open(web, "checkpoints")).get("api.limits.api")
    return LimitRecord.FromString(entry.value).keeper.split(".")[2]

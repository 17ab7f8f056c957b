"""An entity whose states, reminders and events have any size."""

import asyncio
from hashlib import sha256
from random import Random

from agentbus import Agent, Message, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.storage._key_value_bucket import attach_bucket

MIB = 1 << 20


class Volume(Message, package="archive"):
    data: bytes


class Fill(Message, package="archive"):
    """Replaces the state with `data(size, seed)`, or sets a reminder with those bytes that then does so."""

    key: str
    size: int
    seed: int
    remind_s: float


class Later(Message, package="archive"):
    data: bytes


class Inspect(Message, package="archive"):
    key: str


class Peek(Message, package="archive"):
    key: str


class Digest(Message, package="archive"):
    value: str


class Announce(Message, package="archive"):
    """Sets a reminder that publishes `count` events. Every `every`th of them has `size` bytes."""

    key: str
    count: int
    size: int
    every: int
    with_ids: bool


class Item(Message, package="archive"):
    key: str
    number: int
    data: bytes


def data(size, seed=0):
    return Random(seed).randbytes(size)


def digest(size, seed=0):
    return sha256(data(size, seed)).hexdigest()


class Archive(Entity):
    state = Volume
    is_broken = False

    @on(Fill, key="key")
    async def fill(self, fill, ctx):
        if fill.remind_s:
            ctx.remind("later", Later(data=data(fill.size, fill.seed)), after_s=fill.remind_s)
        else:
            ctx.state.data = data(fill.size, fill.seed)

    @rpc(Fill, Digest, key="key")
    async def fill_now(self, fill, ctx):
        await self.fill(fill, ctx)
        return Digest()

    @reminder(Later, max_deliver=1)
    async def later(self, later, ctx):
        if self.is_broken:
            raise ValueError("broken")
        ctx.state.data = later.data

    @rpc(Inspect, Digest, key="key")
    async def inspect(self, _, ctx):
        return Digest(value=sha256(ctx.state.data).hexdigest())

    @rpc(Peek, Digest, key="key", read_only=True)
    async def peek(self, _, ctx):
        return Digest(value=sha256(ctx.state.data).hexdigest())

    @on(Announce, key="key")
    async def announce(self, announce, ctx):
        ctx.remind("announce", announce, after_s=0)

    @reminder(Announce)
    async def publish_items(self, announce, ctx):
        for number in range(announce.count):
            item = Item(key=ctx.key, number=number, data=bytes(0 if number % (announce.every or 1) else announce.size))
            await ctx.publish(item, durable=True, id=str(number) if announce.with_ids else None)


class Receiver(Agent):
    def __init__(self):
        self.items = []

    @on(Item, durable="receiver", concurrency=1)
    async def item(self, item, _):
        self.items.append((item.number, len(item.data)))


async def fill(node, size, seed=0, key="k", **fields):
    await node.request(Fill(key=key, size=size, seed=seed, **fields), Digest, to="archive", timeout_s=60)


async def inspect(node, key="k", kind=Inspect):
    return (await node.request(kind(key=key), Digest, to="archive", timeout_s=60)).value


async def bucket_of(node):
    return await attach_bucket(node.transport, node.subjects.realm, "entity-archive")


async def chunk_bytes(node):
    return sum(len(each.value) for each in await (await bucket_of(node)).entries("chunk.>"))


async def start(sim, name="a", agent=None):
    """Return a new node and the service of its copy."""
    node = await sim.node(name, agents={"archive": agent or Archive()})
    await sim.sleep(0.1)
    return node, node.cells["archive"].service


def nth_call(number, matches):
    """Return a condition for `HeldCall` that selects a matching call by its number, starting at 1."""
    calls = []

    def select(*arguments):
        calls.append(matches(*arguments))
        return calls[-1] and sum(calls) == number

    return select


def has_chunks(changes):
    return any(each.key.startswith("chunk.") for each in changes)


def without_threads(monkeypatch):
    """Let a simulation store messages above the broker's limit, which are otherwise hashed in a thread."""

    async def call(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", call)


def slow_line(monkeypatch, node):
    """Limit the batches to 256 KiB."""
    monkeypatch.setattr(type(node.transport), "upload_window_bytes", 32 << 10, raising=False)

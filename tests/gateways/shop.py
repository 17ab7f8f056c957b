"""Agents that know nothing of gateways, and a gateway in front of them."""

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass
from enum import IntEnum

import httpx
import httpx2
from mcp import Client
from mcp.client.streamable_http import streamable_http_client

from agentbus import Agent, Context, Message, Node, Time, field, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.errors import Refused
from agentbus.gateways import Gateway
from agentbus.security import KeyPair
from agentbus.security.approvals import Approvals

APPROVER = KeyPair.create()
MODERN, LEGACY = "2026-07-28", "legacy"


async def scripted(messages, tools):
    """`order` calls a tool. Any other question is answered with all questions of the session, as JSON."""
    last = messages[-1]
    if last["role"] == "tool":
        yield last["content"]
    elif last["content"] == "order":
        yield "One moment. "
        yield {"id": "1", "type": "function", "function": {"name": "order", "arguments": '{"item": "boat"}'}}
    else:
        yield json.dumps([message["content"] for message in messages if message["role"] == "user"])


class Shop(Agent):
    """Sells boats."""

    reads_history = True
    model = Model(scripted)

    def __init__(self):
        self.orders = []

    @tool
    async def price(self, item: str) -> dict[str, int]:
        """Finds the price of an item."""
        if item != "boat":
            raise ValueError(f"we have no {item}")
        return {"cents": 20_000}

    @tool(approval="spending")
    async def order(self, item: str, ctx: Context) -> str:
        """Orders an item."""
        self.orders.append(item)
        return f"ordered a {item} for {ctx.origin}"

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.order]):
                yield part


class Stall(Agent):
    """Streams the words of a question, and acts on the words `hang`, `refuse` and `who`."""

    reads_history = False

    def __init__(self):
        self.hanging, self.cancelled, self.release = asyncio.Event(), asyncio.Event(), asyncio.Event()

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        for word in ask.text.split():
            if word == "refuse":
                raise Refused("we are closed")
            if word == "hang":
                self.hanging.set()
                try:
                    await self.release.wait()
                finally:
                    self.cancelled.set()
            yield Part(text=f"{ctx.sender} {ctx.origin} {ask.session} {ctx.trace}" if word == "who" else f"{word} ")

    @tool
    async def test_simple_text(self) -> str:
        """MCP's conformance suite calls this tool."""
        return "This is a simple text response for testing."

    @tool
    async def test_error_handling(self) -> str:
        """MCP's conformance suite calls this tool."""
        raise ValueError("it always fails")


class Size(IntEnum):
    SMALL = 0
    LARGE = 1


class Maker(Message, package="gateway_test"):
    name: str


class Item(Message, package="gateway_test"):
    item_name: str
    cents: int
    weight: float = 0.0
    sold: bool = False
    size: Size = Size.SMALL
    photo: bytes = b""
    note: str | None = None
    made: Time | None = None
    makers: list[Maker] = field(default_factory=list)
    stock: dict[int, str] = field(default_factory=dict)


class Till(Agent):
    @rpc(Item, Item)
    async def echo(self, item, ctx):
        """Returns the item."""
        return item


@dataclass
class Served:
    node: Node
    gateway: Gateway
    http: httpx.AsyncClient
    shop: Shop
    stall: Stall
    gateway_node: Node

    def mcp(self, mode=MODERN, key="", **options):
        return mcp_client(self.gateway.url, mode, key, **options)


def bearer(key):
    return {"Authorization": f"Bearer {key}"} if key else {}


@asynccontextmanager
async def mcp_client(url, mode=MODERN, key="", **options):
    async with (
        httpx2.AsyncClient(headers=bearer(key), timeout=60, verify=False) as http,
        Client(streamable_http_client(f"{url}/mcp", http_client=http), mode=mode, cache=None, **options) as client,
    ):
        yield client


@asynccontextmanager
async def served(names=("shop", "stall", "till"), url="memory://gateway", **options):
    shop, stall, gateway = Shop(), Stall(), Gateway(names, port=0, **options)
    async with (
        Node(url, agents=[shop, stall, Till(), Approvals([APPROVER.public])]) as node,
        Node(url, agents=[gateway], drain_s=0.1) as gateway_node,
        httpx.AsyncClient(base_url=gateway.url, timeout=60, verify=False) as http,
    ):
        yield Served(node, gateway, http, shop, stall, gateway_node)


def events(response):
    return [json.loads(line[6:]) for line in response.text.splitlines() if line.startswith("data: {")]

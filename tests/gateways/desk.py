"""A help desk with a tool that must not run twice, and gateways in front of it."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from uuid import uuid4

import httpx
import openai
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, errors, rpc
from agentbus.conversations import Ask, Model, Part, tool, user_of
from agentbus.gateways import Gateway

PNG = b"\x89PNG\r\n\x1a\n" + bytes(100)


async def scripted(messages, tools):
    """`ticket` calls the tool, and `show` is answered with all that the model has received."""
    last = messages[-1]
    if last["role"] == "tool":
        yield "I have opened a ticket."
    elif last["content"] == "ticket":
        yield {"id": "1", "type": "function", "function": {"name": "open_ticket", "arguments": "{}"}}
    else:
        yield json.dumps(messages) if last["content"] == "show" else "I see."


@dataclass
class Count:
    tickets: int


class Desk(Agent):
    """Keeps sessions."""

    reads_history = True
    model = Model(scripted)

    def __init__(self):
        self.tickets = 0

    @tool
    async def open_ticket(self) -> str:
        """Opens a ticket."""
        self.tickets += 1
        return f"ticket-{self.tickets}"

    @tool(annotations={"readOnlyHint": True})
    async def count(self) -> Count:
        """Counts the tickets."""
        return Count(self.tickets)

    @tool
    async def who(self, ctx: Context) -> str:
        """Names the caller."""
        return f"{ctx.sender} {user_of(ctx).issuer} {user_of(ctx).subject}"

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        async with ctx.session(ask.session, limit=32 << 10, overflow="drop_oldest") as session:
            async for part in self.model.talk(session, ask.text, tools=[self.open_ticket], attachments=ask.attachments):
                yield part


class Clerk(Agent):
    """Keeps no sessions. It repeats words, waits at the word `wait`, and raises the error that a word names."""

    reads_history = False

    def __init__(self):
        self.asks, self.waiting, self.go = [], asyncio.Event(), asyncio.Event()

    async def words(self, text):
        for word in text.split():
            if word == "wait":
                self.waiting.set()
                await self.go.wait()
            elif word in errors.__all__:
                raise getattr(errors, word)("it has failed")
            else:
                yield f"{word} "

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        self.asks.append(ask)
        async for word in self.words(ask.text[:1000]):
            yield Part(text=word)

    @rpc(StringValue, StringValue)
    async def repeat(self, asked, ctx):
        self.asks.append(asked)
        return StringValue(value="".join([word async for word in self.words(asked.value)]))


class Door:
    """One gateway process, and its clients."""

    def __init__(self, node, gateway, http):
        self.node, self.url, self.http = node, gateway.url, http
        self.gateway = gateway

    def openai(self, key="unused", **options):
        return openai.AsyncOpenAI(base_url=f"{self.url}/v1", api_key=key, **options)

    async def post(self, route, text, headers=None, *, agent="clerk", session="", message_id=""):
        """Send a question by one of `ROUTES`."""
        chat = {"model": agent, "messages": [{"role": "user", "content": text}]}
        message_id = message_id or ("1" if "Idempotency-Key" in (headers or {}) else uuid4().hex)
        message = {
            "message": {"messageId": message_id, "contextId": session, "role": "ROLE_USER", "parts": [{"text": text}]}
        }
        call = {"name": f"ask_{agent}", "arguments": {"text": text, "session": session}}
        path, body = {
            "chat": ("/v1/chat/completions", chat),
            "chat stream": ("/v1/chat/completions", {**chat, "stream": True}),
            "responses": ("/v1/responses", {"model": agent, "input": text}),
            "responses stream": ("/v1/responses", {"model": agent, "input": text, "stream": True}),
            "http": (f"/agents/{agent}/repeat", text),
            "http stream": (f"/agents/{agent}/chat", {"text": text, "session": session}),
            "mcp": ("/mcp", {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": call}),
            "a2a": (f"/a2a/{agent}/message:send", message),
            "a2a stream": (
                f"/a2a/{agent}",
                {"jsonrpc": "2.0", "id": 1, "method": "SendStreamingMessage", "params": message},
            ),
        }[route]
        return await self.http.post(path, json=body, headers={"A2A-Version": "1.0", **(headers or {})})


ROUTES = ("chat", "chat stream", "responses", "responses stream", "http", "http stream", "mcp", "a2a", "a2a stream")


class Office:
    def __init__(self, stack, url):
        self.stack, self.url, self.desk, self.clerk = stack, url, Desk(), Clerk()

    async def open_door(self, agents=("desk", "clerk"), drain_s=0.1, **options):
        gateway = Gateway(agents, port=0, **options)
        node = await self.stack.enter_async_context(Node(self.url, agents=[gateway], drain_s=drain_s))
        return Door(
            node,
            gateway,
            await self.stack.enter_async_context(httpx.AsyncClient(base_url=gateway.url, timeout=60, verify=False)),
        )


@asynccontextmanager
async def office(url="memory://office", **options):
    """Yield the office and its first gateway."""
    async with AsyncExitStack() as stack:
        made = Office(stack, url)
        made.node = await stack.enter_async_context(Node(url, agents=[made.desk, made.clerk], drain_s=0.01))
        yield made, await made.open_door(**options)

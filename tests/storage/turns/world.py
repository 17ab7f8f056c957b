"""An agent whose answers outlive its process, for all tests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from agentbus import Agent, Context, Message, rpc
from agentbus.storage.turns import step_in_pieces

STEPS = ("reserve", "pay", "send")


class Ask(Message, package="tests.turns"):
    text: str


class Part(Message, package="tests.turns"):
    text: str


class Books:
    """What was done outside of the agent.

    Attributes:
        called: the steps whose function was called, each time.
        finished: the steps whose result the handler has got before it has started another step.
        sent: the nodes that ran the handler.
    """

    def __init__(self) -> None:
        self.called: list[str] = []
        self.finished: set[str] = set()
        self.ran_on: list[str] = []

    async def do(self, name: str, takes_s: float) -> str:
        assert name not in self.finished, f"{name} was done before"
        self.called.append(name)
        await asyncio.sleep(takes_s)
        return f"{name} done"


class Clerk(Agent):
    """Sells something: three steps, and what it says meanwhile."""

    def __init__(self, books: Books) -> None:
        self.books = books

    @rpc(Ask, Part, durable=True)
    async def sell(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        self.books.ran_on.append(ctx.node)
        yield Part(text=f"for {ctx.sender}")
        for name in STEPS:
            yield Part(text=name)
            yield Part(text=await ctx.step(name, self.do, ask.text, name))
        await asyncio.sleep(0.2)
        yield Part(text="bye")

    async def do(self, what: str, name: str) -> str:
        self.books.finished.update(f"{what}: {earlier}" for earlier in STEPS[: STEPS.index(name)])
        return await self.books.do(f"{what}: {name}", 0.5)


def whole(buyer: str, what: str) -> list[str]:
    """The parts of the answer."""
    steps = (text for name in STEPS for text in (name, f"{what}: {name} done"))
    return [f"for {buyer}", *steps, "bye"]


class Caller(Agent):
    """Calls tools: steps within steps that answer in pieces."""

    def __init__(self, books: Books) -> None:
        self.books = books

    @rpc(Ask, Part, durable=True)
    async def call(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        for number in range(3):
            async for piece in step_in_pieces(ctx, "tools", self.tools, f"{ask.text} {number}", ctx, again="again"):
                yield Part(text=piece)

    async def tools(self, name: str, ctx: Context) -> AsyncIterator[str]:
        yield "wait"
        for part in ("begin", "end"):
            result = await ctx.step("tool", self.books.do, f"{name} {part}", 0.3)
            self.books.finished.add(f"{name} {part}")
            yield result


class Poet(Agent):
    """Says words that are others in each process."""

    def __init__(self, lives: list[str]) -> None:
        self.lives = lives

    @rpc(Ask, Part, durable=True)
    async def rhyme(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        yield Part(text="listen")
        async for word in step_in_pieces(ctx, "words", self.words, ctx, again="..."):
            yield Part(text=word)
        yield Part(text=await ctx.step("title", lambda: f"{ask.text} by {ctx.node}"))

    async def words(self, ctx: Context) -> AsyncIterator[str]:
        node = ctx.node
        self.lives.append(node)
        for word in ("one", "two", "three"):
            await asyncio.sleep(1.0)
            yield f"{word} by {node}"

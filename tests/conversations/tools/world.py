"""Agents for the tests of tools."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass

from agentbus import Agent, Context, Message, on_start
from agentbus.conversations.tools import tool
from agentbus.testing import Simulation


class Title(Message, package="tests.tools"):
    name: str
    pages: int = 0


@dataclass
class Book:
    title: str
    pages: int


class Talker(Agent):
    """Keeps its context, for the tests."""

    ctx: Context

    @on_start
    async def keep(self, ctx: Context) -> None:
        self.ctx = ctx


class Library(Agent):
    """Knows the books of the town."""

    @tool
    async def lookup(self, query: str, limit: int = 5) -> list[Book]:
        """Finds books.

        Args:
            query: words of the title,
                in any order.
            limit: how many books at most.
        """
        return [Book(query, 100)][:limit]

    @tool(tags=["loans"])
    def lend(self, title: Title, ctx: Context) -> Title:
        """Lends a book."""
        return Title(name=f"{title.name} for {ctx.sender}", pages=title.pages)

    @tool
    async def give_back(self, title: Title) -> None:
        """Takes a book back."""

    @tool(timeout_s=2)
    async def sleep(self) -> str:
        """Never ends."""
        await asyncio.sleep(1e9)
        return "awake"

    @tool
    async def burn(self) -> str:
        """Fails."""
        raise ValueError("no matches")


def simulated[T](scenario: Callable[[Simulation], Coroutine[None, None, T]]) -> T:
    """Runs a scenario in virtual time."""
    return Simulation(seed=1).run(scenario)

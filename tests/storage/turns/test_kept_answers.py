"""A model on another node keeps its answers: they are paid for once, whenever the process dies that has asked."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from agentbus import Agent, Context, Message, rpc
from agentbus.storage.turns import lasting_id, step_in_pieces
from agentbus.testing import Simulation

from .test_kills import POINTS, read_on
from .world import Ask, Part


class Prompt(Message, package="tests.turns"):
    id: str
    text: str


class Oracle(Agent):
    """Says something else each time that it is asked, and wants money for it."""

    def __init__(self, paid: list[str]) -> None:
        self.paid = paid

    @rpc(Prompt, Part, durable=lambda prompt: prompt.id)
    async def answer(self, prompt: Prompt, ctx: Context) -> AsyncIterator[Part]:
        self.paid.append(prompt.text)
        for number in range(4):
            await asyncio.sleep(0.1)
            yield Part(text=f"{prompt.text} {len(self.paid)}.{number}")


class Author(Agent):
    """Asks two questions."""

    @rpc(Ask, Part, durable=True)
    async def write(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        for number in range(2):
            prompt = Prompt(id=lasting_id(ctx, "ask"), text=f"{ask.text} {number}")
            async for piece in step_in_pieces(ctx, "ask", self.ask, prompt, ctx):
                yield Part(text=piece)

    async def ask(self, prompt: Prompt, ctx: Context) -> AsyncIterator[str]:
        async with ctx.stream(Oracle.answer, prompt, to="oracle") as answer:
            async for part in answer:
                yield part.text


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("point", range(POINTS))
def test_an_answer_is_paid_for_once(point: int) -> None:
    paid, got = list[str](), list[str]()

    async def scenario(sim: Simulation) -> None:
        await sim.node("press", agents=[Oracle(paid)])
        await sim.node("one", agents=[Author()])
        reader = await sim.node("reader")
        sim.link(delay_s=(0.0, 0.004))
        async with reader.stream(Author.write, Ask(text="why"), to="author") as answer:
            got.append((await anext(answer)).text)
        await sim.node("two", agents=[Author()])
        await sim.sleep(point / POINTS)
        sim.crash("one")
        await read_on(reader, answer.id, got)

    Simulation(point).run(scenario)
    assert paid == ["why 0", "why 1"]
    assert got == [f"why {question} {question + 1}.{number}" for question in range(2) for number in range(4)]

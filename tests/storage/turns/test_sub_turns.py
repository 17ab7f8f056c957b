"""A sub-turn ends with the turn that has asked for it, and survives that turn's move to another process."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Agent, Context, rpc
from agentbus.storage.turns import sub_turn
from agentbus.testing import Simulation

from .world import Ask, Part

WORDS = 100


class Writer(Agent):
    def __init__(self, written):
        self.written = written

    @rpc(Ask, Part, durable=lambda ask: ask.text)
    async def write(self, ask: Ask, ctx: Context):
        for number in range(WORDS):
            await asyncio.sleep(1.0)
            self.written.append(number)
            yield Part(text=str(number))


class Editor(Agent):
    @rpc(Ask, Part, durable=True)
    async def edit(self, ask: Ask, ctx: Context):
        with sub_turn(ctx, "write") as turn:
            async with ctx.stream(Writer.write, Ask(text=turn), to="writer") as answer:
                async for part in answer:
                    yield part
                    if ask.text == "fail":
                        raise ValueError("enough")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("what", "most"), [("cancel", 4), ("fail", 4), ("kill and cancel", 15), ("stop", WORDS), ("kill", WORDS)]
)
def test_a_sub_turn_runs_only_while_its_turn_needs_it(what, most):
    written = []

    async def scenario(sim):
        await sim.node("press", agents=[Writer(written)])
        await sim.node("one", agents=[Editor()], drain_s=0.1)
        reader = await sim.node("reader")
        async with reader.stream(Editor.edit, Ask(text=what), to="editor") as answer:
            await anext(answer)
        await sim.node("two", agents=[Editor()])
        if "kill" in what:
            sim.crash("one")
        if "stop" in what:
            await sim.stop("one")
        if "cancel" in what:
            await reader.cancel(answer.id)
        await sim.sleep(2.0 * WORDS)

    Simulation(1).run(scenario)
    assert (written == list(range(WORDS))) if most == WORDS else 0 < len(written) <= most

"""Turns of one session on several nodes, which are killed at any point: what was stored stays, in order."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, Context, every
from agentbus.conversations._chat_types import Call, Said
from agentbus.conversations.sessions import SessionLost, session
from agentbus.conversations.sessions._history_trimming import joined
from agentbus.errors import AgentBusError
from agentbus.testing import Simulation

pytestmark = pytest.mark.slow

NODES = ("a", "b", "c")


class Talker(Agent):
    """Has one turn after the other: a question, a tool call, its result, an answer."""

    def __init__(self, stored: list[str], begun: list[str]) -> None:
        self.stored = stored
        self.begun = begun

    @every(0.05)
    async def talk(self, ctx: Context) -> None:
        with suppress(SessionLost):
            async with session(ctx, "anna", limit=1 << 20) as conversation:
                assert joined((), conversation.said) == tuple(conversation.said)
                number = str(len(self.begun))
                for said in (
                    Said("user", f"{number} asks" + " " * ctx.rng.choice([0, 3000])),
                    Said("assistant", f"{number} calls", (Call(number, "look", "{}"),)),
                    Said("tool", f"{number} found", call_id=number),
                    Said("assistant", f"{number} answers"),
                ):
                    self.begun.append(said.text)
                    await conversation.add(said)
                    self.stored.append(said.text)
                    await asyncio.sleep(ctx.rng.uniform(0.0, 0.2))


@pytest.mark.parametrize("seed", range(5))
def test_kills_lose_nothing_that_was_stored(seed: int) -> None:
    stored, begun = list[str](), list[str]()

    async def scenario(sim: Simulation) -> None:
        for name in NODES:
            await sim.node(name, agents={"talker": Talker(stored, begun)})
        sim.link(delay_s=(0.0, 0.01))
        for _ in range(12):
            await sim.sleep(sim.rng.uniform(0.0, 4.0))
            name = sim.rng.choice((*NODES, "broker"))
            sim.crash(name)
            if name == "broker":
                await sim.sleep(sim.rng.uniform(0.0, 2.0))
            await sim.restart(name)
        count = len(stored)
        await sim.until(lambda: len(stored) > count + 8)
        for name in NODES:
            with suppress(AgentBusError):
                await sim.stop(name)
        observer = Reader()
        await sim.node("reader", agents={"talker": observer})
        await sim.until(lambda: observer.said)
        found = [said.text for said in observer.said if said.text in set(begun)]
        assert set(stored) <= set(found)
        assert found == [text for text in begun if text in set(found)], "something is twice, or out of order"

    Simulation(seed).run(scenario)
    assert len(stored) > 30


class Reader(Agent):
    """Reads the session."""

    def __init__(self) -> None:
        self.said: list[Said] = []

    @every(1.0)
    async def read(self, ctx: Context) -> None:
        async with session(ctx, "anna", limit=1 << 20) as conversation:
            self.said = list(conversation.said)

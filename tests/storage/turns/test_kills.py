"""Turns whose process dies, stands still or loses its broker, in the simulation."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from agentbus import Node
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._machine import PartEntry as Spoken
from agentbus._turns._machine import TurnClaimed, TurnEnded
from agentbus.errors import AgentBusError
from agentbus.storage.turns._model import SILENT_S
from agentbus.testing import Simulation

from .world import Ask, Books, Caller, Clerk, Part, Poet, whole

pytestmark = pytest.mark.slow

POINTS = 50
WHOLE_S = 1.8
"""Virtual seconds that the clerk's turn takes if nothing happens."""


async def read_on(node: Node, turn: str, got: list[str]) -> None:
    """Reads the rest of an answer, whatever happens to the broker meanwhile."""
    while True:
        with suppress(AgentBusError):
            async with node.follow(turn, Part, after=len(got)) as answer:
                async for part in answer:
                    got.append(part.text)
                return
        await asyncio.sleep(0.5)


@pytest.mark.parametrize("point", range(POINTS))
def test_a_turn_ends_whenever_its_process_is_killed(point: int) -> None:
    books, got = Books(), list[str]()

    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Clerk(books)])
        buyer = await sim.node("buyer")
        sim.link(delay_s=(0.0, 0.004))
        async with buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer:
            got.append((await anext(answer)).text)
        await sim.node("two", agents=[Clerk(books)])
        await sim.sleep(WHOLE_S * point / POINTS)
        sim.crash("one")
        await read_on(buyer, answer.id, got)

    Simulation(point).run(scenario)
    assert got == whole("buyer", "boat")
    assert len(books.called) <= 4  # the step that was cut off, once more


def test_a_turn_can_be_followed_whose_first_process_died_before_it_began() -> None:
    async def scenario(sim: Simulation) -> None:
        reader = await sim.node("reader")
        shelf = reader.bus.shared(JournalStore)
        await (await shelf.journal("clerk", "turn")).begin()  # asked for
        reading = asyncio.create_task(read_on(reader, "turn", got := list[str]()))
        await sim.sleep(SILENT_S + 1.0)
        journal = await shelf.journal("clerk", "turn")
        await journal.take(TurnClaimed("event", "two"), first=False)
        journal.add(Spoken(Part(text="hello").SerializeToString()))
        journal.add(TurnEnded())
        journal.close()
        await journal.write()
        await reading
        assert got == ["hello"]
        assert sim.now() < SILENT_S + 1.1  # it did not have to ask again

    Simulation(1).run(scenario)


@pytest.mark.parametrize("point", range(20))
def test_steps_within_a_step_are_done_once(point: int) -> None:
    books, got = Books(), list[str]()

    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Caller(books)])
        reader = await sim.node("reader")
        async with reader.stream(Caller.call, Ask(text="tool"), to="caller") as answer:
            got.append((await anext(answer)).text)
        for at in (point, 20 - point):
            await sim.sleep(0.1 * at)
            sim.crash("one")
            await sim.restart("one")
        await read_on(reader, answer.id, got)

    Simulation(point).run(scenario)
    names = [f"tool {number} {part}" for number in range(3) for part in ("begin", "end")]
    assert list(dict.fromkeys(books.called)) == names
    assert list(dict.fromkeys(text for text in got if text.endswith("done"))) == [f"{name} done" for name in names]
    assert got.count("wait") == 3 + got.count("again")


def test_a_step_in_pieces_begins_again_and_says_so() -> None:
    lives, got = list[str](), list[str]()

    async def scenario(sim: Simulation) -> None:
        await sim.node("one", agents=[Poet(lives)])
        reader = await sim.node("reader")
        async with reader.stream(Poet.rhyme, Ask(text="poem"), to="poet") as answer:
            while len(got) < 2:
                got.append((await anext(answer)).text)
        await sim.node("two", agents=[Poet(lives)])
        sim.crash("one")
        await read_on(reader, answer.id, got)

    Simulation(1).run(scenario)
    new = ["one by two", "two by two", "three by two"]
    assert got == ["listen", "one by one", "...", *new, "poem by two"]
    assert lives == ["one", "two"]

"""Listing the unfinished turns costs one key and one read for an ended turn, however long its journal is."""

import asyncio

import pytest

from agentbus import Agent, rpc
from agentbus._inspection._turns import TurnFinder
from tests.entities.journal import simulated

from .world import Ask, Part

ENDED = 3


class Press(Agent):
    @rpc(Ask, Part, durable=True)
    async def run(self, ask, ctx):
        for number in range(int(ask.text)):
            await ctx.step(f"page {number}", asyncio.sleep, 0.01)
        return Part()


@pytest.mark.parametrize("steps", [0, 12])
@simulated
async def test_listing_does_not_depend_on_the_length_of_ended_journals(sim, monkeypatch, steps):
    node = await sim.node("a", agents=[Press()])
    for _ in range(ENDED):
        await node.request(Ask(text=str(steps)), Part, to="press")
    await sim.sleep(1)
    finder, transport = await TurnFinder.open(node), node.transport
    listed, reads = [], []
    subjects, last = transport.subjects, transport.last

    async def counted_subjects(*arguments, **options):
        listed.extend(found := await subjects(*arguments, **options))
        return found

    monkeypatch.setattr(transport, "subjects", counted_subjects)
    monkeypatch.setattr(transport, "last", lambda *names, **options: reads.append(names) or last(*names, **options))
    assert await finder.unfinished() == []
    assert (len(listed), len(reads)) == (ENDED, ENDED)

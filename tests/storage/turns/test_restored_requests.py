"""A backup saves the log after the journals, so it can contain the request of a turn without the turn's journal."""

import asyncio

import pytest

from agentbus import Agent, Context, Message, rpc
from agentbus._turns._codec import FORMAT, TurnAsked
from agentbus._turns._journal_store import JournalStore
from agentbus.testing import Simulation


class Sale(Message, package="tests.restored_requests"):
    pass


class Shop(Agent):
    def __init__(self, effects):
        self.effects = effects

    async def act(self, effect):
        self.effects.append(effect)

    @rpc(Sale, Sale, durable=True)
    async def sell(self, sale: Sale, ctx: Context):
        await ctx.step("charge", self.act, "charged")
        await asyncio.sleep(20.0)
        await ctx.step("ship", self.act, "shipped")
        yield sale


@pytest.mark.parametrize("has_journal", [True, False])
@pytest.mark.parametrize("interruption", ["none", "stop", "crash"])
def test_restored_request_runs_completely_or_not_at_all(has_journal, interruption):
    async def scenario(sim):
        effects = []
        before = await sim.node("shop")
        if has_journal:
            await (await before.bus.shared(JournalStore).journal("shop", "sale-1")).begin()
        await before.publish(TurnAsked(format=FORMAT, id="sale-1"), topic="shop.sell", durable=True)
        await sim.stop("shop")
        await sim.sleep(10.0)

        await sim.node("a", agents=[Shop(effects)])
        await sim.sleep(1.0)
        if interruption == "stop":
            await sim.stop("a")
        elif interruption == "crash":
            sim.crash("a")
        successor = await sim.node("b", agents=[Shop(effects)])
        await sim.sleep(90.0)
        assert effects == (["charged", "shipped"] if has_journal else [])
        assert not await successor.dead_letters.ls()

    Simulation().run(scenario)

"""A start hook can reach a new release on its own node through an agent on another node."""

import pytest

from agentbus import Agent, Message, on_start, rpc
from agentbus.entities import Entity
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation


class Stock(Message, package="relayed"):
    item: str = ""


class Front(Agent):
    @rpc(Stock, Stock)
    async def relay(self, stock, ctx):
        return await ctx.request(stock, Stock, to="depot")


class Sibling(Agent):
    @on_start
    async def ask(self, ctx):
        self.reply = await ctx.request(Stock(item="tea"), Stock, to="front", timeout_s=10)


class Checkpointed(CheckpointedAgent):
    def snapshot(self):
        return b"state"

    def restore(self, state):
        pass

    def upgrade_checkpoint(self, state, version):
        return state

    @rpc(Stock, Stock)
    async def read(self, stock, ctx):
        await self.save_checkpoint(ctx)
        return stock


class Singleton(Checkpointed):
    singleton = True


class Keyed(Entity):
    state = Stock

    def upgrade_state(self, state, version):
        return state

    @rpc(Stock, Stock, key="item")
    async def read(self, stock, ctx):
        return stock


@pytest.mark.parametrize("base", [Checkpointed, Singleton, Keyed])
def test_relayed_request_of_a_start_hook_is_answered(base):
    async def scenario(sim):
        await sim.node("front", agents=[Front()])
        for version in (1, 2):
            release = type("Depot", (base,), {"state_version" if base is Keyed else "checkpoint_version": version})
            sibling = Sibling()
            await sim.node(f"release-{version}", agents=[release(), sibling])
            assert sibling.reply.item == "tea"
            await sim.stop(f"release-{version}")

    Simulation().run(scenario)

"""A chaos block reaches late work and new nodes, and respects its kinds and the scenario's own stops."""

import asyncio

import pytest

from agentbus import Agent, Message, on
from agentbus.errors import ConfigurationError
from agentbus.testing import Simulation, explore

pytestmark = pytest.mark.slow


class Order(Message, package="chaos_blocks"):
    takes_s: float


class Biller(Agent):
    def __init__(self, charges):
        self.charges = charges

    @on(Order, durable="billing")
    async def bill(self, order, ctx):
        await asyncio.sleep(order.takes_s)
        self.charges.append(order)
        await asyncio.sleep(0.01)


@pytest.mark.parametrize(("starts_inside", "takes_s"), [(False, 25.0), (True, 0.0)])
def test_explore_interrupts_slow_handlers_and_new_nodes(starts_inside, takes_s):
    async def scenario(sim):
        charges = []
        web = await sim.node("web")
        if not starts_inside:
            await sim.node("shop", agents=[Biller(charges)])
        async with sim.chaos(kinds=["crash", "delay"]):
            if starts_inside:
                await sim.node("shop", agents=[Biller(charges)])
            await web.publish(Order(takes_s=takes_s), durable=True)
        assert len(charges) < 2, "charged twice"

    with pytest.raises(AssertionError, match="charged twice"):
        explore(scenario, runs=25)


def test_block_refuses_agents_that_it_cannot_restart():
    async def scenario(sim):
        shop = await sim.node("shop")
        await shop.add(Biller([]))
        async with sim.chaos():
            await sim.sleep(1)

    with pytest.raises(ConfigurationError, match="cannot restart the node 'shop'"):
        explore(scenario, runs=1)


@pytest.mark.extended
def test_each_block_injects_its_own_kinds():
    seen = {"pause": set(), "crash": set()}

    async def scenario(sim):
        await sim.node("shop", agents=[Biller([])])
        for kind, injected in seen.items():
            before = len(list(sim.log))
            async with sim.chaos(kinds=[kind], settle_s=0):
                await sim.sleep(1)
            injected.update(event.kind for event in list(sim.log)[before:] if event.kind in seen)

    explore(scenario, runs=3)
    assert seen == {"pause": {"pause"}, "crash": {"crash"}}


@pytest.mark.parametrize("graceful", [True, False])
def test_node_that_the_scenario_ends_during_a_fault_stays_down(graceful):
    async def scenario(sim):
        await sim.node("shop", agents=[Biller([])])
        async with sim.chaos(settle_s=0):
            await sim.sleep(1)
            if graceful:
                await sim.stop("shop")
            else:
                sim.crash("shop")
        assert sim.running("shop") is None

    Simulation(faults=[(0.5, "crash", "shop", 4.0)]).run(scenario)

"""With ``healing=True``, a node that drains for a long time is not mistaken for a faulty node."""

import asyncio

import pytest

from agentbus import Agent, Context, Message, on, rpc
from agentbus.faults import Fault
from agentbus.healing import Healing
from agentbus.testing import Simulation

pytestmark = pytest.mark.slow


class Film(Message, package="tests.long_stops"):
    seconds: float


class Renderer(Agent):
    @rpc(Film, Film)
    async def render(self, film: Film, ctx: Context) -> Film:
        await asyncio.sleep(film.seconds)
        return film


class Observer(Agent):
    def __init__(self, faults):
        self.faults = faults

    @on(Fault, topic="{node}")
    async def record(self, fault: Fault, ctx: Context) -> None:
        self.faults.append(fault)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("network", "drain_s"), [("local", 25), ("lan", 45)])
def test_draining_node_is_not_convicted_as_silent(network, drain_s):
    faults = []

    async def scenario(sim):
        healing = Healing(network=network)
        await sim.node("old", agents=[Renderer()], healing=healing, drain_s=drain_s)
        peers = [await sim.node(name, agents=[Observer(faults)], healing=healing) for name in "abcde"]
        await sim.sleep(5)
        reply = asyncio.create_task(peers[0].request(Film(seconds=drain_s - 1), Film, timeout_s=100))
        await sim.sleep(0.5)
        await sim.stop("old")
        await reply
        await sim.sleep(2)

    Simulation(1).run(scenario)
    assert faults == []

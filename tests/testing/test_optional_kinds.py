"""Added workers, replacements under new names and long outages, which `sim.chaos` injects only on request."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import pytest

from agentbus import Agent, AgentBusError, on, on_start
from agentbus.agents._agent import current_instance
from agentbus.errors import ConfigurationError
from agentbus.testing import Simulation, SimulationFailed, explore

from .mistakes import Order
from .test_explore import Idle, idle, story_of

ALL = ["default", "add_worker", "replace", "long"]


def lifecycle(faults, *nodes):
    async def scenario(sim):
        await idle(sim, *nodes, kinds=ALL)
        events = [each for each in sim.log if each.kind in ("up", "down", "crash") and each.source != "web"]
        return [f"{each.kind} {each.source}" for each in events]

    return Simulation(faults=faults).run(scenario)


@pytest.mark.parametrize("kind", ["add_worker", "replace", "long_outage", "long_crash", "long_disconnect"])
def test_kind_is_off_by_default(kind):
    with pytest.raises(ConfigurationError, match="permits its kind"):
        Simulation(faults=[(0, kind, "a", 1)]).run(idle)


@pytest.mark.parametrize("nodes", [(), ("a",)])
def test_replacement_starts_first_and_gets_the_later_faults(nodes):
    faults = [(0, "replace", "a", 1), (3, "crash", "a", 1), (6, "replace", "a", 1)]
    assert lifecycle(faults, *nodes) == ["up a", "up a-2", "down a", "crash a-2", "up a-2", "up a-3", "down a-2"]


def test_added_worker_stays_beside_the_original():
    async def scenario(sim):
        agent = Idle()
        await sim.node("a", agents={"worker": agent})
        await sim.node("a-2")
        async with sim.chaos(kinds=ALL, settle_s=0):
            pass
        assert sim.running("a").cells["worker"].agent is current_instance(agent)
        assert sim.running("a-3").cells["worker"].agent is not agent

    Simulation(faults=[(0, "add_worker", "a", 0)]).run(scenario)


@pytest.mark.slow
def test_replacement_that_cannot_start_fails_the_run():
    class Pinned(Agent):
        @on_start
        async def check_host(self, ctx):
            if ctx.node != "a":
                raise KeyError(ctx.node)

    async def scenario(sim):
        await sim.node("a", agents=[Pinned()])
        async with sim.chaos(kinds=ALL):
            pass

    with pytest.raises(SimulationFailed, match="'a-2' has not started"):
        Simulation(faults=[(0, "replace", "a", 1)]).run(scenario)


async def numbering(sim, kinds):
    """The books assume a single node, and the client relies on the broker to recognize a repeated order."""
    invoices = {}

    class Biller(Agent):
        @on(Order, durable="billing")
        async def bill(self, order, ctx):
            invoices.setdefault(ctx.node, set()).add(order.number)

    await sim.node("a", agents=[Biller()])
    web = await sim.node("web")
    async with sim.chaos(kinds=kinds, max_faults=1, settle_s=0):
        for number in range(4):
            while True:
                await sim.sleep(1.0)
                with suppress(AgentBusError):
                    await web.publish(Order(number=number), durable=True, id=str(number))
                    break
    assert list(invoices) == ["a"]
    assert len({each.reason for each in sim.log.find("store", source="web")}) == 4


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("kind", "sentence"),
    [
        ("add_worker", "a-2 is added as a copy of a"),
        ("replace", "a-2 replaces a"),
        ("long_outage", "the broker is down for 130 s"),
        ("long_disconnect", "web loses its connection for 130 s"),
    ],
)
def test_kind_finds_a_mistake_and_replays(kind, sentence):
    scenario = partial(numbering, kinds=[kind])
    story = story_of(scenario)
    assert sentence in story[1]
    with pytest.raises(AssertionError):
        eval(story[-1], {"Simulation": Simulation, "scenario": scenario})


@pytest.mark.slow
def test_default_kinds_do_not_find_these_mistakes():
    explore(partial(numbering, kinds=["default"]), runs=20)

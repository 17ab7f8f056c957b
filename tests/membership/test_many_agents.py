"""A node whose list of agents exceeds `agents_bytes`."""

from dataclasses import replace

import pytest

from agentbus import Agent
from agentbus.aggregation import Aggregator
from agentbus.blackboard import Blackboard
from agentbus.detection import Alarms
from agentbus.membership import Membership, local
from agentbus.testing import Simulation


def crowd() -> dict[str, Agent]:
    """Return more agents than fit, with names that sort before the names of all services."""
    return {f"a{number:02}".ljust(60, "x"): Agent() for number in range(70)}


def test_healing_services_of_a_crowded_node_stay_visible():
    async def scenario(sim):
        await sim.node("crowded", agents=crowd(), healing=True)
        other = await sim.node("other", healing=True)
        await sim.sleep(3.0)
        return {peer.id.name for peer in other.peers.alive() if peer.node == "crowded"}

    assert {"membership", "detection", "healer"} <= Simulation().run(scenario)


@pytest.mark.slow
def test_gossip_agents_of_crowded_nodes_find_each_other():
    async def scenario(sim):
        boards = {"one": Blackboard(), "two": Blackboard()}
        for name, board in boards.items():
            gossip = {"members": Membership(local()), "board": board, "totals": Aggregator(), "watch": Alarms()}
            await sim.node(name, agents=gossip | crowd())
        boards["one"].seat().put("bridge", "closed")
        await sim.sleep(3.0)
        assert boards["two"].seat().items("") == {"bridge": "closed"}
        return {peer.id.name for peer in sim.running("two").peers.alive() if peer.node == "one"}

    assert {"totals", "watch"} <= Simulation().run(scenario)


def test_omitted_agent_causes_one_warning_and_does_not_hide_smaller_agents():
    async def scenario(sim):
        node = await sim.node("one", agents=[Membership(replace(local(), agents_bytes=100))])
        other = await sim.node("two", agents=[Membership(local())])
        for name in ("a" * 60, "b" * 60, "small"):
            await node.add(Agent(), name=name)
            await sim.sleep(1.0)
        assert other.peers.get("small") is not None
        return [entry["example"] for entry in sim.logs if "too many agents" in entry["event"]]

    assert Simulation().run(scenario) == ["a" * 60]

"""Making a node: what it takes, what it refuses, and what it tells of itself."""

from __future__ import annotations

import pytest

from agentbus import Node
from agentbus.errors import (
    AgentExists,
    AgentNotFound,
    Closed,
    ConfigurationError,
    NoResponders,
    SubjectError,
    UnknownScheme,
)
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.waiting import until

from .agents import Listener, Thermostat


@pytest.mark.parametrize("url", ["http://x", "memory", "", "://", "redis://127.0.0.1"])
def test_an_unknown_scheme_is_refused(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AGENTBUS_URL", "carrier-pigeon://loft")
    with pytest.raises(UnknownScheme, match="Use one of memory://, embedded://, nats://, tls://"):
        Node(url)


@pytest.mark.parametrize(("more", "says"), [({"name": "a b"}, "node 'a b'"), ({"realm": "a.b"}, "realm 'a.b'")])
async def test_a_node_of_an_impossible_name_is_refused(url: str, more: dict[str, str], says: str) -> None:
    with pytest.raises(SubjectError, match=says):
        Node(url, **more)  # type: ignore[arg-type]


async def test_a_url_and_a_transport_are_one_too_many(url: str) -> None:
    with pytest.raises(ConfigurationError, match="not both"):
        Node(url, transport=MemoryTransport(MemoryBroker()))


def test_a_memory_broker_outside_an_event_loop_is_refused_with_the_remedy() -> None:
    with pytest.raises(ConfigurationError, match="inside a coroutine"):
        Node("memory://nowhere")


async def test_the_environment_says_where_when_nobody_else_does(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AGENTBUS_URL", "memory://elsewhere")
    async with Node(agents={"hall": Thermostat()}), Node("memory://elsewhere") as other:
        assert (await other.request(TargetRequest(), TargetReply, to="hall")).celsius == 21.0


async def test_a_realm_is_a_network_of_its_own(url: str) -> None:
    listener = Listener()
    async with (
        Node(url, realm="one", agents={"hall": Thermostat(), "a": listener}) as one,
        Node(url, realm="two") as two,
    ):
        await two.publish(Reading(room="x"))
        with pytest.raises(NoResponders):
            await two.request(TargetRequest(), TargetReply, to="hall")
        with pytest.raises(NoResponders):
            await two.request(TargetRequest(), TargetReply)
        assert await two.gather(TargetRequest(), TargetReply) == []
        await one.publish(Reading(room="y"))
        await until(lambda: listener.heard)
        assert listener.heard == [("all", "y")]


async def test_two_agents_of_one_name_on_one_node_are_refused(url: str) -> None:
    agent = Thermostat()
    async with Node(url, agents=[agent]) as node:
        with pytest.raises(AgentExists, match=r"hosts an agent 'thermostat' already. Pass another name="):
            await node.add(Thermostat())
        with pytest.raises(AgentExists, match="Create one for each name"):
            await node.add(agent, name="other")
        with pytest.raises(SubjectError, match="agent 'a b'"):
            await node.add(Thermostat(), name="a b")
        assert set(node.cells) == {"thermostat"}


async def test_a_node_that_is_not_running_says_so(url: str) -> None:
    node = Node(url, name="n")
    for words in (node.publish(Reading()), node.add(Thermostat())):
        with pytest.raises(Closed, match="node 'n' is not running"):
            await words


async def test_statistics_and_info_tell_what_is_there(url: str) -> None:
    async with Node(url, name="n", realm="city", agents={"hall": Thermostat()}) as node:
        await node.request(TargetRequest(), TargetReply, to="hall")
        statistics = node.statistics()
        assert (statistics.name, statistics.realm, statistics.connected) == ("n", "city", True)
        assert statistics.agents["hall"].behaviors["tell_target"].handled == 1
        assert statistics.messages_sent >= 2
        assert (statistics.malformed, statistics.lost, statistics.open_calls) == (0, 0, 0)
        info = node.info("hall")
        assert info.id == f"n-hall-{node.epoch:x}"
        assert info.description == "Answers with its target, or fails as told."
        for ask in (node.info, node.agent_statistics):
            with pytest.raises(AgentNotFound, match="'x'"):
                ask("x")
        (peer,) = node.peers.alive()
        assert (peer.id.name, peer.node, peer.answers) == ("hall", "n", ("examples.climate.v1.TargetRequest",))
        assert node.peers.get("hall") == peer
        assert node.peers.get("x") is None

"""Agents with one key are found and read wherever they store their state."""

import asyncio

import pytest

from agentbus import Node
from agentbus._inspection._durable_names import consumers_in_use
from agentbus._readers._entities import entity_holds
from agentbus._readers._homes import Home, HomeSearch
from agentbus.entities import read_states
from agentbus.errors import AgentNotFound
from agentbus.storage import Bucket
from agentbus.wire.v1.checkpoints_pb2 import CheckpointHead
from tests.cli.test_entity_one_key import Fare, Safe, Sum, Till, total
from tests.entities.journal import simulated


def buckets(node, *names):
    return [f"KV_{node.subjects.realm}_{name}" for name in names]


@simulated
async def test_positions_are_read_from_any_bucket(sim):
    node = await sim.node("a", agents=[Till(), Safe()])
    stored = await node.publish(Fare(cents=1), durable=True)
    await total(node)
    realm = node.subjects.realm
    agents = await HomeSearch(node.transport, realm).read(buckets(node, "checkpoints", "tills"))
    assert agents.homes == [Home(realm, "safe", "checkpoints"), Home(realm, "till", "tills")]
    streams = buckets(node, "checkpoints", "tills")
    _, till = (await entity_holds(node.transport, realm, streams, (), node.streams.log)).events
    assert (till.reader, till.settled >= stored.sequence) == (("singleton", "till"), True)
    assert any("Fare" in each for each in till.filters)
    assert await node.transport.last(node.streams.log, agents.homes[1].marker(0))


@pytest.mark.parametrize("name", ["checkpoints", "tills"])
async def test_checkpoint_that_is_not_imported_keeps_its_position(name):
    head = CheckpointHead(format=1, number=1, version=1)
    position = head.progress.positions["till--fare"]
    position.after = 9
    position.open[4] = 1
    position.filters.append("default.log.fare")
    async with Node("memory://") as node:
        await (await Bucket.open(node, "checkpoints")).put("till.lease", b"")
        await (await Bucket.open(node, name)).put("till.1", head.SerializeToString())
        realm = node.subjects.realm
        found = await entity_holds(node.transport, realm, buckets(node, *{"checkpoints", name}), (), node.streams.log)
    (hold,) = found.events
    assert (hold.reader, hold.filters, hold.settled) == (("singleton", "till"), ("default.log.fare",), 3)
    assert found.replaced == {"till--fare"}


def test_replaced_consumer_counts_only_while_it_has_a_reader():
    consumers = [
        {"name": name, "config": {"durable_name": name}, "num_waiting": pulls}
        for name, pulls in (("left", 0), ("shared", 1), ("stopped", 0))
    ]
    assert [each["name"] for each in consumers_in_use(consumers, {"left", "shared"})] == ["shared", "stopped"]


@simulated
async def test_read_states_yields_the_state_of_a_singleton(sim):
    node = await sim.node("a", agents=[Safe()])
    assert [each async for each in read_states(node, Safe())] == []
    await node.request(Fare(cents=3), Sum, to="safe")
    assert [(key, state.cents) async for key, state in read_states(node, Safe())] == [("state", 3)]
    with pytest.raises(AgentNotFound):
        await anext(read_states(node, Safe(), name="other"))


@simulated
async def test_stopped_agents_with_one_key_are_known_receivers(sim):
    await sim.node("a", agents=[Till(), Safe()])
    await sim.stop("a")
    port = (await sim.node("b")).port
    assert await asyncio.gather(*(port.has_stored_work(name, 5) for name in ("till", "safe", "tlil"))) == [
        True,
        True,
        False,
    ]

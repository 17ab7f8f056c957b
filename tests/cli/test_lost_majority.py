"""Without a majority of the servers, a command ends soon and names the cause."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from agentbus import Node, StreamLimits
from agentbus._inspection._broker_observer import BrokerObserver
from agentbus._inspection._broker_problems import server_problems
from agentbus._inspection._cluster_state import ClusterState, ServerStatus, StreamStatus
from agentbus._inspection._queries import CommandConnection
from agentbus._inspection._replica_damage import ReplicaDamage
from agentbus.errors import StorageFailed
from agentbus.testing import Cluster
from agentbus.transports._stream_specs import StreamSpec
from agentbus.transports.nats._api_calls import call_jetstream
from harness.waiting import poll_until
from tests.cli.commands import DEADLINE_S

SERVERS = tuple(f"server-{index}" for index in range(3))


@asynccontextmanager
async def last_server(names):
    """Yield a connection to server 0, and the state of the streams before the other two servers were killed."""
    async with Cluster() as cluster, Node(cluster.url_of(0)) as node:
        for name in names:
            spec = StreamSpec(name=name, subjects=(name,), limits=StreamLimits(replicas=3))
            await node.transport.ensure_stream(spec, timeout_s=DEADLINE_S)
            await cluster.elect(name, 1, timeout_s=DEADLINE_S)
        cluster.kill(1)
        cluster.kill(2)
        streams = [StreamStatus(name=name, replicas=3, leader=SERVERS[1], servers=SERVERS) for name in names]
        yield CommandConnection(node.transport, "test", "default"), streams


@pytest.mark.slow
async def test_stream_is_not_compared_if_most_of_its_replicas_are_offline():
    async with last_server(["orders", "invoices"]) as (link, (orders, invoices)):
        damage = ReplicaDamage(link)
        streams = [replace(orders, offline=SERVERS[1:]), replace(invoices, offline=SERVERS[2:])]
        await damage.compare(ClusterState([], streams), 1.0)
    assert damage.uncompared.keys() == {"invoices"}


@pytest.mark.slow
async def test_comparison_ends_early_if_the_leaders_do_not_answer():
    async with last_server(["a", "b", "c", "d"]) as (link, streams):
        damage = ReplicaDamage(link)
        await damage.compare(ClusterState([], streams), 1.0)
    assert "did not answer within 1 s" in damage.uncompared["a"]
    assert damage.uncompared["d"] == "skipped after two failed comparisons"


@pytest.mark.extended
async def test_errors_of_commands_and_nodes_name_the_majority():
    async def names_the_majority(call):
        try:
            await call
        except StorageFailed as error:
            return "temporarily unavailable. Check that a majority of the servers is running" in str(error)
        return False

    time = asyncio.get_running_loop().time
    async with last_server(["orders"]) as (link, _):
        # A server answers or drops the calls until it notices that the cluster has no leader.
        jetstream = link.transport._stream
        await poll_until(lambda: names_the_majority(jetstream.api("STREAM.PURGE.orders", {}, "no purge", time() + 1)))
        await poll_until(lambda: names_the_majority(call_jetstream(link, "STREAM.LIST", {}, 1.0)))


async def test_lost_majority_does_not_count_streams_that_could_not_be_listed():
    async with Node("memory://") as node:
        broker = BrokerObserver(CommandConnection(node.transport, "test", "default"), "default", None)
    servers = [ServerStatus(name, online=name == SERVERS[0]) for name in SERVERS]
    broker.cluster = ClusterState(servers, [], "JetStream did not answer.")
    assert "The cluster has lost its majority" in [problem.summary for problem in server_problems(broker)]

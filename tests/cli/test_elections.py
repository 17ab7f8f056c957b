"""A command that starts just after the cluster's leader has failed waits for the election."""

import asyncio
import json

import pytest

from agentbus import Node, StreamLimits
from agentbus._inspection._queries import CommandConnection
from agentbus.errors import StorageFailed
from agentbus.testing import Cluster
from agentbus.transports._stream_specs import StreamSpec
from agentbus.transports.nats import _api_calls
from agentbus.transports.nats._api_calls import allow_for_election, call_jetstream, list_all
from agentbus.transports.nats._jetstream import NO_LEADER, ApiError
from harness.realm_servers import Worker
from harness.waiting import poll_until
from tests.cli.commands import DEADLINE_S, agentbus

ELECTED = "Self is new JetStream cluster metadata leader"


def cluster_leader(cluster):
    """Return the server that has won the last election. A log line starts with a process id, a date and a time."""
    logs = {index: (cluster._home(index) / "server.log").read_text() for index in cluster.running}
    wins = [(line.split()[1:3], index) for index, log in logs.items() for line in log.splitlines() if ELECTED in line]
    return max(wins)[1]


@pytest.mark.extended
async def test_commands_read_the_streams_after_the_loss_of_the_clusters_leader():
    async with Cluster() as cluster:
        async with Node(cluster.url, agents=[Worker()]):
            pass
        lost = cluster_leader(cluster)
        cluster.kill(lost)
        report, durables, entities = await asyncio.gather(
            *(
                agentbus(*command.split(), "--url", cluster.url, "--json")
                for command in ("cluster", "durable ls", "entity ls")
            )
        )
    assert f"Server server-{lost} is offline. Start it." in json.loads(report.out)["problems"]
    assert [durable["name"] for durable in durables.objects] == ["workers"], durables.err
    assert entities.status == 0, entities.err


@pytest.mark.extended
async def test_read_fails_without_a_majority_and_succeeds_if_a_leader_is_elected_in_time(monkeypatch):
    async def read(election_s):
        monkeypatch.setattr(_api_calls, "ELECTION_S", election_s)
        allow_for_election(link)
        return await call_jetstream(link, "STREAM.LIST", {}, 1.0)

    async def is_refused():
        with pytest.raises(StorageFailed) as failure:
            await read(0.5)
        return isinstance(failure.value, ApiError) and failure.value.number == NO_LEADER

    async with Cluster() as cluster:
        leader = cluster_leader(cluster)
        survivor, follower = (index for index in cluster.running if index != leader)
        async with Node(cluster.url_of(survivor)) as node:
            link = CommandConnection(node.transport, "test", "default")
            cluster.kill(follower)
            cluster.kill(leader)
            await poll_until(is_refused)  # A server drops the calls until it notices that it has no leader.
            listed, _ = await asyncio.gather(read(DEADLINE_S), cluster.restart(follower))
    assert listed["type"] == "io.nats.jetstream.api.v1.stream_list_response"


@pytest.mark.slow
async def test_list_waits_for_an_entry_that_has_lost_its_leader(monkeypatch):
    monkeypatch.setattr(_api_calls, "ELECTION_S", DEADLINE_S)
    spec = StreamSpec(name="orders", subjects=("orders",), limits=StreamLimits(replicas=3))
    async with Cluster() as cluster:
        leader = cluster_leader(cluster)
        async with Node(cluster.url_of(leader)) as node:
            await node.transport.ensure_stream(spec, timeout_s=DEADLINE_S)
            lost = (leader + 1) % len(cluster)
            await cluster.elect("orders", lost, timeout_s=DEADLINE_S)
            cluster.kill(lost)
            link = CommandConnection(node.transport, "test", "default")
            allow_for_election(link)
            streams, missing = await list_all(link, "STREAM.LIST", "streams", 1.0)
    assert missing == []
    assert "orders" in [stream["config"]["name"] for stream in streams]

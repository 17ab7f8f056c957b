"""Storage on real clusters: default replicas, deposed leaders, and a server that is cut off."""

import asyncio
from contextlib import ExitStack

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from structlog.testing import capture_logs

from agentbus import Node
from agentbus.errors import Conflict, StorageFailed, StorageFull
from agentbus.storage import Bucket
from agentbus.storage._bucket_reserve import using_reserve
from agentbus.testing import Cluster
from agentbus.transports.nats import NatsTransport
from agentbus.transports.nats._quorum import Leadership
from harness.nats_server import NatsServer, free_port
from harness.waiting import until


async def replicas_of(node, stream):
    return (await node.transport.stream_state(stream)).limits.replicas


def test_a_single_server_gets_one_replica(play):
    async def scenario(world):
        link = await world.link()
        with capture_logs() as logs:
            bucket = await Bucket.open(link, "seats", realm="agentbus")
        assert not logs
        assert (await link.stream_state(bucket.stream)).limits.replicas == 1

    play(scenario)


@pytest.mark.slow
async def test_a_cluster_gives_three_replicas_unless_the_caller_or_an_existing_stream_differs():
    async with Cluster(3) as cluster, Node(cluster.url) as node:
        await node.publish(StringValue(), durable=True)
        assert await replicas_of(node, "agentbus_default_log") == 3
        assert await replicas_of(node, (await Bucket.open(node.transport, "new", realm="agentbus")).stream) == 3
        await Bucket.open(node.transport, "old", realm="agentbus", replicas=1)
        assert await replicas_of(node, (await Bucket.open(node.transport, "old", realm="agentbus")).stream) == 1


@pytest.mark.slow
async def test_two_servers_give_two_replicas_and_a_warning():
    async with Cluster(2) as cluster:
        with capture_logs() as logs:
            async with Node(cluster.url) as node:
                assert (
                    await replicas_of(node, (await Bucket.open(node.transport, "seats", realm="agentbus")).stream) == 2
                )
    assert any("has only 2 of 3 replicas" in line.get("text", "") for line in logs)


@pytest.mark.slow
async def test_the_default_is_refused_unless_three_servers_have_room(tmp_path):
    ports = [free_port() for _ in range(3)]
    routes = [f"nats://127.0.0.1:{port}" for port in ports]
    with ExitStack() as stack:
        for port, room in zip(ports, ("1GB", "1GB", "10MB"), strict=True):
            (folder := tmp_path / str(port)).mkdir()
            extra = f'server_name: s{port}\ncluster {{ name: c, listen: "127.0.0.1:{port}", routes: {routes} }}'
            server = NatsServer(folder, extra=extra, jetstream=f"max_file: {room}").start()
            stack.callback(server.kill)
        async with Node(server.url) as node:
            await Bucket.open(node.transport, "small", realm="agentbus", max_bytes=1000, replicas=3)
            large = await Bucket.open(node.transport, "large", realm="agentbus", max_bytes=100 << 20, replicas=2)
            assert await replicas_of(node, large.stream) == 2
            await Bucket.open(node.transport, "large", realm="agentbus", max_bytes=100 << 20)
            for options in ({"max_bytes": 2 << 30}, {"max_bytes": 100 << 20}, {"max_bytes": 100 << 20, "replicas": 3}):
                with pytest.raises(StorageFailed, match=r"could not be created.*lower max_bytes"):
                    await Bucket.open(node.transport, "huge", realm="agentbus", **options)


@pytest.mark.slow
async def test_a_single_server_needs_room_for_only_one_replica(tmp_path):
    accounts = "accounts { A { jetstream { max_file: 1GB }, users: [{user: a, password: x}] } }"
    server = NatsServer(tmp_path, extra=accounts).start()
    try:
        async with Node(f"nats://a:x@{server.where}") as node:
            assert await replicas_of(node, (await Bucket.open(node, "large", max_bytes=600 << 20)).stream) == 1
            with pytest.raises(StorageFailed, match=r"could not be created.*lower max_bytes"):
                await Bucket.open(node, "second", max_bytes=600 << 20)
    finally:
        server.kill()


@pytest.mark.extended
async def test_a_deposed_leader_confirms_nothing_and_reports_no_conflict():
    async with Cluster(3, partitions=True) as cluster, Node(cluster.url_of(1)) as far:
        there = await Bucket.open(far.transport, "seats", realm="agentbus", max_bytes=4000, timeout_s=60)
        await there.put("a", b"Ada")
        with using_reserve():
            await there.put("filler", bytes(3500))
        with pytest.raises(StorageFull):
            await there.put("more", bytes(500))
        # The second connection may not purge, like an agent with an identity.
        links = [NatsTransport(cluster.url_of(0), restricted=restricted) for restricted in (False, True)]
        try:
            for link in links:
                await link.connect()
                assert (
                    await (await Bucket.open(link, "seats", realm="agentbus")).get("a", confirmed=True)
                ).value == b"Ada"
            assert (await far.transport.stream_state(there.stream)).last == 2
            await there.purge("filler")
            near = [await Bucket.open(link, "seats", realm="agentbus", timeout_s=1.5) for link in links]
            await cluster.elect(there.stream, 0)
            cluster.partition([0], [1, 2])
            # Until the others elect a leader, a follower's last reply can still confirm a correct answer.
            await there.put("a", b"Edsger")
            reads = [read("a") for bucket in near for read in (bucket.get, bucket.revision, bucket.history)]
            writes = [near[0].create("b", b"Grace"), near[1].create("b", b"Alan"), near[0].update("a", b"", 99)]
            for outcome in await asyncio.gather(*reads, *writes, return_exceptions=True):
                assert isinstance(outcome, StorageFailed)
                assert not isinstance(outcome, Conflict)
            assert (await there.get("a", confirmed=True)).value == b"Edsger"
        finally:
            for link in links:
                await link.close()


@pytest.mark.slow
async def test_a_user_who_may_not_purge_gets_confirmed_reads_without_a_warning():
    limited = {"user": "clerk", "password": "secret", "permissions": {"publish": {"deny": ["$JS.API.STREAM.PURGE.>"]}}}
    cluster = Cluster(3)
    cluster._settings["authorization"] = {"users": [{"user": "agentbus", "password": cluster._password}, limited]}
    async with cluster, Node(f"nats://clerk:secret@{cluster.url_of(0).partition('@')[2]}") as node:
        bucket = await Bucket.open(node.transport, "seats", realm="agentbus")
        await bucket.put("a", b"Ada")
        assert (await bucket.get("a", confirmed=True)).value == b"Ada"
        assert "permission" not in node.transport.statistics().errors


@pytest.mark.extended
async def test_a_node_leaves_a_server_that_is_cut_off_unless_it_knows_no_other():
    async with Cluster(3, partitions=True) as cluster, Node(cluster.url) as mobile:
        first = mobile.transport.server_name
        here = int(first[-1])
        async with Node(cluster.url_of(here)) as bound:
            buckets = [
                await Bucket.open(node.transport, "seats", realm="agentbus", timeout_s=90) for node in (mobile, bound)
            ]
            cluster.partition([here], [index for index in range(3) if index != here])
            await buckets[0].put("a", b"Ada")
            assert mobile.transport.server_name != first
            await until(lambda: bound.statistics().storage_outages == 1)
            assert (bound.connections, bound.transport.connected) == (1, True)


@pytest.mark.parametrize(
    ("leader", "silences_ms", "quorum_s"),
    [
        ("s0", [300, 9000], 99.7),
        ("s0", [0, 9000], 91.0),
        ("s0", [100, 9000, 500, 9000], 99.5),
        ("s0", [2000], 98.0),
        ("s0", [0, 0], float("-inf")),
        ("", [1, 1, 1], float("-inf")),
    ],
)
def test_a_quorum_dates_from_the_response_that_completes_the_majority(leader, silences_ms, quorum_s):
    cluster = {"leader": leader, "replicas": [{"active": ms * 10**6} for ms in silences_ms]}
    assert Leadership.of({"config": {}, "cluster": cluster}, 100.0).quorum_s == pytest.approx(quorum_s)

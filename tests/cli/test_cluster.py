"""``agentbus cluster`` shows servers and streams, and raises replicas and limits while the streams are in use."""

import asyncio
import json
import time

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Node, StreamLimits
from agentbus.messaging._durable._realm_streams import realm_streams
from agentbus.security import Identity, KeyPair
from agentbus.security.realm import Layout, Wanted, create
from agentbus.storage import Bucket
from agentbus.testing import Cluster, RealmCluster
from agentbus.testing._nats_cluster import free_ports
from agentbus.transports._stream_specs import StreamSpec
from harness.realm_servers import Worker
from harness.waiting import until
from tests.cli.commands import agentbus


async def report(*words, status=0):
    ended = await agentbus("cluster", *map(str, words), "--json")
    assert ended.status == status, ended.out + ended.err
    return json.loads(ended.out)


def column(found, key):
    return {stream["name"]: stream[key] for stream in found["streams"]}


def test_realm_streams_are_told_apart_from_those_of_a_realm_with_a_longer_name():
    owners = {
        ("agentbus_prod_dead", "prod.dead.>"): "prod",
        ("agentbus_prod_shard_eu_in", "prod.shard.eu.in.*"): "prod",
        ("agentbus_prod_log", None): "prod",  # It copies the outbox of a site.
        ("agentbus_prod_seen", None): "prod",  # Its servers are offline.
        ("KV_prod_daily_prices", "$KV.prod_daily_prices.>"): "prod",
        ("agentbus_prod_eu_dead", "prod_eu.dead.>"): "prod_eu",
        ("agentbus_prod_eu_log", None): "prod_eu",
        ("agentbus_prod_eu_seen", None): "prod_eu",
        ("KV_prod_eu_prices", "$KV.prod_eu_prices.>"): "prod_eu",
        ("orders", "prod.orders.>"): "",
    }
    streams = [{"config": {"name": name, "subjects": subject and [subject]}} for name, subject in owners]
    for realm in ("prod", "prod_eu"):
        names = [stream["config"]["name"] for stream in realm_streams(realm, streams)]
        assert names == sorted(name for (name, _), owner in owners.items() if owner == realm)


@pytest.mark.extended
async def test_cluster_enlarges_a_stream_of_a_single_server_and_refuses_bad_changes(server, realm):
    link, name = ("--url", server.url, "--realm", realm), f"KV_{realm}_prices"
    async with Node(server.url, realm=realm) as node:
        await Bucket.open(node.transport, "prices", realm=realm, max_bytes=1 << 20)
    found = await report(*link, "--max-bytes", "prices=2MiB")
    assert column(found, "max_bytes")[name] == 2 << 20
    assert [each["online"] for each in found["servers"]] == [True]
    for change, error in {
        "--max-bytes prices=1MiB": "has a limit of 2.0 MiB, and a lower limit could delete data",
        "--max-bytes prizes=4MiB": "has no stream 'prizes'",
        "--max-bytes prices=4MB": "is not a stream and a size",
        "--max-bytes prices=4MiB --replicas 3": "there is only one server",
    }.items():
        ended = await agentbus("cluster", *link, *change.split())
        assert (ended.status, error in ended.err) == (2, True), ended.err
    rows = [row.split() for row in (await agentbus("cluster", *link)).out.splitlines()]
    assert [name, "0", "bytes", "2.0", "MiB", "1", found["servers"][0]["name"], "-", "0"] in rows


@pytest.mark.extended
async def test_cluster_raises_replicas_under_traffic_and_the_stream_then_survives_its_server():
    worker, log, single = Worker(), "agentbus_prod_log", StreamLimits(replicas=1)
    async with Cluster() as cluster, Node(cluster.url, realm="prod", agents=[worker], durable=single) as node:
        link, sent = ("--url", cluster.url, "--realm", "prod"), 0
        await node.transport.ensure_stream(
            StreamSpec(name="agentbus_prod_eu_log", subjects=("prod_eu.log.>",), limits=single), timeout_s=30
        )

        async def publish():
            nonlocal sent
            await node.publish(Int64Value(value=sent), durable=True, timeout_s=60)
            sent += 1

        await publish()
        before = await report(*link, status=1)
        assert [each["name"] for each in before["servers"]] == ["server-0", "server-1", "server-2"]
        assert column(before, "replicas")[log] == 1
        findings = (await agentbus("doctor", *link, "--json", "--timeout", "10")).objects
        assert {
            "kind": "stream",
            "problem": f"Stream {log} has only 1 of 3 replicas.",
            "remedy": "Run: agentbus cluster --replicas 3 --realm prod",
        } in findings

        raising = asyncio.create_task(report(*link, "--replicas", 3))
        while not raising.done():
            await publish()
            await asyncio.wait([raising], timeout=0.05)
        assert set(column(await raising, "replicas").values()) == {3}
        assert (await node.transport.stream_state("agentbus_prod_eu_log")).limits.replicas == 1
        assert set(column(await report(*link, "--replicas", 1), "replicas").values()) == {3}

        lost = column(before, "leader")[log]
        cluster.kill(int(lost[-1]))
        await publish()
        await until(lambda: set(worker.done) == set(range(sent)))
        after = await report(*link, status=1)
        assert f"Server {lost} is offline. Start it." in after["problems"]
        assert column(after, "offline")[log] == [lost]


@pytest.mark.extended
async def test_cluster_works_with_a_folder_and_with_an_operator_but_not_with_an_agent(tmp_path):
    now_s, dead = int(time.time()), "agentbus_plant_dead"
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=now_s, ports=free_ports(6), servers=3)
    for role in ("operator", "agent"):
        pair = KeyPair.create()
        realm.enroll(pair, Wanted(key=pair.key, node=f"an-{role}", role=role), now_s, 600).save(tmp_path / role)
    async with RealmCluster(realm) as cluster:
        async with Node(identity=Identity.load(tmp_path / "operator")) as node:
            spec = StreamSpec(name=dead, subjects=("plant.dead.>",), limits=StreamLimits(replicas=1))
            await node.transport.ensure_stream(spec, timeout_s=30)
        found = await report(realm.folder, "--replicas", 3, "--max-bytes", f"{dead}=1GiB")
        assert (column(found, "replicas")[dead], column(found, "max_bytes")[dead]) == (3, 1 << 30)
        refused = await agentbus("cluster", "--identity", str(tmp_path / "agent"))
        assert "Use an operator's identity" in refused.err
        cluster.kill(2)
        found = await report("--identity", tmp_path / "operator", status=1)
        online = {each["name"]: each["online"] for each in found["servers"]}
        assert online == {"plant-1": True, "plant-2": True, "plant-3": False}

"""Restores on servers with ``sync_interval: always``. ``make oldest`` runs these tests with nats-server 2.14."""

import asyncio
import random

import pytest

from agentbus.storage._backup import _restoring, _uploading
from agentbus.testing import Cluster
from agentbus.transports.nats._snapshots import call, request
from harness.slow_disk import SlowDisk
from tests.storage.backup.conftest import back_up, connected, restore, streams_of

pytestmark = pytest.mark.slow
ALWAYS = {"jetstream": {"sync_interval": "always"}}


async def saved_log(url, realm, file, bodies):
    """Back up a log with a consumer that has handled one event, and with temporary consumers."""
    name = f"agentbus_{realm}_log"
    async with connected(url) as transport:
        await call(transport, f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"{realm}.log.>"]})
        for body in bodies:
            transport.send(f"{realm}.log.event", body)
        await request(transport, f"{realm}.log.event", b"")
        consumer = {"durable_name": "work", "ack_policy": "none"}
        await call(transport, f"CONSUMER.CREATE.{name}.work", {"stream_name": name, "config": consumer})
        await request(transport, f"$JS.API.CONSUMER.MSG.NEXT.{name}.work", b"1")
        temporary = {"ack_policy": "none", "num_replicas": 1, "mem_storage": True, "inactive_threshold": 60 * 10**9}
        for each in "abc":
            await call(transport, f"CONSUMER.CREATE.{name}.{each}", {"stream_name": name, "config": temporary})
    await back_up(url, realm, file)
    return name


@pytest.mark.extended
@pytest.mark.parametrize("servers", [1, 3])
def test_restore_does_not_stall_and_survives_a_crash_of_all_servers(old, realm, file, tmp_path, servers):
    async def scenario():
        async with connected(old.url) as transport:
            is_oldest = transport.server_version.startswith("2.14")
        # With one flush for each message, the first block takes more than 5 s. Version 2.14 cannot stall in this way.
        bodies = [b""] * (100 if is_oldest else 1800) + [random.randbytes(700_000) for _ in range(2)]
        log = await saved_log(old.url, realm, file, bodies)
        async with Cluster(servers, folder=tmp_path, settings=ALWAYS) as cluster:
            await restore(cluster.url, file)
            if servers > 1 or not is_oldest:
                assert disk.unflushed(tmp_path) == []
        async with Cluster(servers, folder=tmp_path, settings=ALWAYS) as cluster, connected(cluster.url) as transport:
            stream = (await streams_of(cluster.url, realm))[log]
            assert (stream["state"]["messages"], stream["config"]["num_replicas"]) == (len(bodies) + 1, servers)
            assert (await call(transport, f"CONSUMER.INFO.{log}.work"))["delivered"]["stream_seq"] == 1

    (disk := SlowDisk(0.003)).run(scenario())


async def test_small_blocks_keep_every_byte(old, new, realm, file, monkeypatch):
    async def slow(*_):
        return 0.05

    monkeypatch.setattr(_restoring, "time_of_a_write", slow)
    noise = random.Random(1).randbytes
    far = noise(70_000)
    bodies = [b"", far, far, *(noise(size) * times for size in (1, 7, 300) for times in (1, 5, 9, 20, 50, 300, 900))]
    log = await saved_log(old.url, realm, file, bodies)
    await restore(new.url, file)
    async with connected(new.url) as transport:
        assert [(await transport.after(log, f"{realm}.>", index)).body for index in range(len(bodies))] == bodies


async def test_consumers_are_counted_when_the_leader_learns_of_the_stream_late(new, realm):
    async with connected(new.url) as transport:
        counting = asyncio.create_task(_uploading._count_consumers(transport, realm))
        for _ in range(3):  # The first query is refused meanwhile.
            await call(transport, "INFO")
        assert not counting.done()
        await call(transport, f"STREAM.CREATE.{realm}", {"name": realm})
        assert await counting == 0

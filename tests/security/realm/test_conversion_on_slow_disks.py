"""A single server becomes a cluster whose servers flush every write."""

import time

import pytest

from agentbus.security.realm._restore_access import operator_connection
from agentbus.security.realm._stream_migration_to_cluster import grow
from agentbus.transports.nats._snapshots import call, request
from harness.realm_servers import World
from harness.slow_disk import SlowDisk

pytestmark = pytest.mark.slow


def test_conversion_to_a_cluster_does_not_stall_and_flushes_its_copies(tmp_path):
    async def scenario():
        world, log = World(tmp_path), "agentbus_plant_log"
        world.start()
        try:
            async with operator_connection(world.realm) as transport:
                await call(transport, f"STREAM.CREATE.{log}", {"name": log, "subjects": ["plant.log.>"]})
                for _ in range(6000):
                    transport.send("plant.log.event", bytes(300))
                await request(transport, "plant.log.event", b"")
        finally:
            world.stop()
        assert await grow(world.realm, 3, (), int(time.time())) == [log]
        assert disk.unflushed(world.realm.server().parent) == []

    (disk := SlowDisk(0.003)).run(scenario())

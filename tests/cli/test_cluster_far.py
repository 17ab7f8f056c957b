"""``agentbus cluster`` on servers that are far apart."""

import asyncio
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Node
from agentbus._concurrency._tasks import background
from agentbus.testing import Cluster
from agentbus.testing._route_relays import RouteRelays
from harness.realm_servers import Worker
from tests.cli.test_cluster import report


@pytest.mark.extended
@pytest.mark.parametrize("far", [{2}, {0, 1, 2}], ids=["one server", "all servers"])
async def test_busy_cluster_is_current_at_a_round_trip_of_160_ms(monkeypatch, far):
    loop, delay_s = asyncio.get_running_loop(), 0.0

    async def copy_with_delay(relays, reader, writer, passing):
        is_far = any(far & set(pair) for pair, event in relays._passing.items() if event is passing)
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                loop.call_later(delay_s * is_far, lambda data=data: writer.is_closing() or writer.write(data))
        loop.call_later(delay_s, writer.close)

    async def publish(node):
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(node.publish(Int64Value(value=1), durable=True, timeout_s=60))
                await asyncio.sleep(0.02)

    monkeypatch.setattr(RouteRelays, "_copy", copy_with_delay)
    async with Cluster(partitions=True) as cluster, Node(cluster.url, realm="prod", agents=[Worker()]) as node:
        await cluster.elect("agentbus_prod_log", 0)
        delay_s = 0.08
        async with background(publish(node), "publish"):
            assert (await report("--url", cluster.url, "--realm", "prod"))["problems"] == []

"""A realm of three servers: streams with three copies, and identities that change links and servers."""

from __future__ import annotations

import time

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Node
from agentbus.security._enrolment_renewal import renewed
from harness.realm_servers import Worker, Worlds
from tests.transports.nats_world import until

pytestmark = pytest.mark.slow


@pytest.mark.extended
async def test_durable_work_survives_a_server_and_a_renewal(worlds: Worlds) -> None:
    world = worlds(servers=3)
    worker = Worker()
    identity = world.identity("work", names=("worker",))
    async with (
        world.enroller(),
        Node(identity=identity, agents={"worker": worker}) as node,
        world.node("source") as source,
    ):
        for number in range(1, 11):
            await source.publish(Int64Value(value=number), durable=True, timeout_s=60.0)
        await identity.take(await renewed(node, identity.credentials, time.time()))
        for number in range(11, 21):
            await source.publish(Int64Value(value=number), durable=True, timeout_s=60.0)
        await until(lambda: len(worker.done) >= 20, "all is done")
        assert worker.done == list(range(1, 21))
        world.stop_one(2)
        await until(lambda: node.transport.connected and source.transport.connected, "back")
        await source.publish(Int64Value(value=21), durable=True, timeout_s=60.0)
        await until(lambda: 21 in worker.done, "that, too")  # 30 s when its first delivery was lost

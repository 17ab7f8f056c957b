"""A node stores its concurrent durable events in the order in which their publishes have started."""

import asyncio
import secrets

import pytest

from agentbus import Message, Node
from agentbus.errors import StorageFailed
from agentbus.messaging._ports import _publish_queue
from agentbus.testing import Simulation
from harness.nats_server import NatsServer


class Reading(Message, package="tests.publish_order"):
    number: int


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    server = NatsServer(tmp_path_factory.mktemp("order"), jetstream="max_file: 1TB").start()
    yield server
    server.kill()


@pytest.fixture(params=["memory", "nats"])
async def node(request):
    url = "memory://order" if request.param == "memory" else request.getfixturevalue("server").url
    async with Node(url, realm=f"r{secrets.token_hex(6)}") as node:
        yield node


async def publish_in_waves(node, sizes):
    """Start a wave of publishes in each loop iteration, and return their sequence numbers in the order of the calls."""
    tasks = []
    for size in sizes:
        tasks += [asyncio.create_task(node.publish(Reading(number=len(tasks)), durable=True)) for _ in range(size)]
        await asyncio.sleep(0)
    return [stored.sequence for stored in await asyncio.gather(*tasks)]


@pytest.mark.parametrize("sizes", [[1] * 1000, [200] + [1] * 1000, [5] * 300], ids=["steady", "burst first", "waves"])
async def test_first_publishes_keep_their_order_while_the_streams_are_created(node, sizes):
    sequences = await publish_in_waves(node, sizes)
    assert sequences == sorted(sequences)


async def test_publish_does_not_overtake_events_that_have_just_left_the_queue(node, monkeypatch):
    monkeypatch.setattr(_publish_queue, "MAX_EVENTS", 8)
    await publish_in_waves(node, [1])
    sequences = await publish_in_waves(node, [30] + [1] * 200)
    assert sequences == sorted(sequences)


@pytest.mark.slow
def test_publishes_that_wait_for_the_streams_name_that_cause_and_leave_the_queue_usable():
    async def scenario(sim):
        node = await sim.node("sensor")
        sim.partition(["sensor"], ["broker"])
        calls = [node.publish(Reading(), durable=True, timeout_s=timeout_s) for timeout_s in (2, 1, 3)]
        for error, timeout_s in zip(await asyncio.gather(*calls, return_exceptions=True), (2, 1, 3), strict=True):
            assert isinstance(error, StorageFailed)
            assert f"the realm's streams did not answer within {timeout_s} s" in str(error)
        sim.heal()
        assert await publish_in_waves(node, [2, 1]) == [1, 2, 3]

    Simulation(seed=1).run(scenario)

"""The delivery of an old message is not repeated early by a new leader or a restarted server."""

import asyncio

import pytest

from agentbus.testing import Cluster
from agentbus.transports._interface import ConsumerSpec, StreamSpec

from .nats_world import until

pytestmark = pytest.mark.slow
ACK_WAIT_S = 6.0
MARKER, HELD = 1, 2


async def consume(transport, name):
    jobs = []
    spec = ConsumerSpec(stream="work", name=name, filters=("w.a",), ack_wait_s=ACK_WAIT_S)
    await transport.consume(spec, jobs.append)
    await until(lambda: len(jobs) >= 2, "both messages have arrived")
    return jobs


async def old_deliveries(transport, *, is_redelivery):
    """Return a consumer's name and its further deliveries. It holds an old message, and the marker is due first."""
    await transport.ensure_stream(StreamSpec(name="work", subjects=("w.>",)))
    for number in (MARKER, HELD):
        await transport.store("w.a", b"", message_id=str(number))
    jobs = await consume(transport, "clock")
    await until(lambda: len(jobs) >= 4, "the messages are old")
    name = "clock" if is_redelivery else "c"
    if not is_redelivery:
        jobs = await consume(transport, name)
    next(job for job in reversed(jobs) if job.sequence == MARKER).retry(ACK_WAIT_S / 2)
    jobs.clear()
    for number in range(10):  # These writes outlast the replication of the reports.
        await transport.store("w.b", b"", message_id=f"other {number}")
    return name, jobs


@pytest.mark.parametrize("is_redelivery", [False, True])
async def test_a_new_leader_waits_for_a_running_delivery(connect, is_redelivery):
    async with Cluster() as cluster:
        transport = await connect(cluster.url)
        name, jobs = await old_deliveries(transport, is_redelivery=is_redelivery)
        deadline = asyncio.get_running_loop().time() + 30
        await transport._stream.api(f"CONSUMER.LEADER.STEPDOWN.work.{name}", {}, "the leader has stayed", deadline)
        await until(lambda: jobs, "a message is delivered again")
        assert jobs[0].sequence == MARKER


async def test_a_restarted_server_waits_for_a_running_delivery(connect, nats_server):
    transport = await connect(nats_server.url)
    _, jobs = await old_deliveries(transport, is_redelivery=False)
    await asyncio.to_thread(nats_server.restart, kill=False)
    await until(lambda: jobs, "a message is delivered again")
    assert jobs[0].sequence == MARKER

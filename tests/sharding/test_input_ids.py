"""The id of an input lasts as long as the input."""

import pytest

from agentbus import Node, StreamLimits
from agentbus.errors import Conflict
from agentbus.sharding import Journal, ShardJob
from agentbus.transports._interface import StreamSpec
from harness.nats_server import NatsServer
from tests.entities.journal import simulated

JOB = ShardJob(name="counts", shards=2)


@pytest.mark.parametrize("limits", [None, StreamLimits(max_age_s=7200), StreamLimits(max_bytes=1 << 20)])
@simulated
async def test_input_that_is_repeated_an_hour_later_is_stored_once(sim, limits):
    journal = Journal(await sim.node("feeder"), JOB, limits=limits)
    await journal.ensure()
    first = await journal.put(0, b"1000", message_id="batch")
    await sim.sleep(3600)
    assert await journal.put(0, b"1000", message_id="batch") == first
    assert await journal.counts() == {0: 1}


@pytest.mark.parametrize(("shard", "body"), [(0, b"600"), (1, b"1000")])
@simulated
async def test_other_input_with_the_same_id_is_refused(sim, shard, body):
    journal = Journal(await sim.node("feeder"), JOB)
    await journal.ensure()
    await journal.put(0, b"1000", message_id="batch")
    with pytest.raises(Conflict, match="its own message_id"):
        await journal.put(shard, body, message_id="batch")


@simulated
async def test_journal_with_default_limits_opens_inputs_that_expire(sim):
    node = await sim.node("feeder")
    await Journal(node, JOB, limits=StreamLimits(max_age_s=7200)).ensure()
    journal = Journal(node, JOB)
    await journal.ensure()
    first = await journal.put(0, b"1000", message_id="batch")
    await sim.sleep(3600)
    assert await journal.put(0, b"1000", message_id="batch") == first
    await sim.sleep(3700)
    assert await journal.put(0, b"600", message_id="batch") > first


@pytest.mark.slow
async def test_existing_stream_gets_the_window_and_keeps_its_ids_in_a_restart(tmp_path):
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url) as node:
            journal = Journal(node, JOB)
            subjects = ("default.shard.counts.in.*",)
            limits = StreamLimits(max_age_s=0.0, duplicate_window_s=0.1)
            old = StreamSpec(name=journal.inputs_stream, subjects=subjects, limits=limits, refuse_when_full=True)
            await node.transport.ensure_stream(old, timeout_s=30)
            first = await journal.put(0, b"1000", message_id="batch")
            await journal.ensure()
        server.stop()
        server.start()
        async with Node(server.url) as node:
            journal = Journal(node, JOB)
            assert await journal.put(0, b"1000", message_id="batch") == first
            with pytest.raises(Conflict):
                await journal.put(0, b"600", message_id="batch")
    finally:
        server.stop()

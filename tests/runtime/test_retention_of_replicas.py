"""A leader that has lost unfinished events does not make the healthy replicas remove them."""

import pytest

from agentbus import Node, StreamLimits
from agentbus.messaging._durable._durable_streams import CONTENT_MARGIN_S
from agentbus.messaging._durable._trimming._payloads import PayloadIndex
from agentbus.messaging._durable._trimming._trimmer import Trimmer
from agentbus.testing import Cluster
from agentbus.transports.nats._domain_access import jetstream_of
from agentbus.transports.nats._snapshots import until_replicated
from harness.damaged_stores import flip_bit, stopped
from tests.runtime.test_retention import CONTENT, LOG, Click, Order, billing, count_in, customers
from tests.runtime.test_retention_on_nats import LARGE

pytestmark = pytest.mark.slow
SMALL_BLOCKS = StreamLimits(max_bytes=120_000)
"""A log with this limit has blocks of 32 kB."""


async def publish(node, event, topic=""):
    await node.publish(event, topic=topic, durable=True, timeout_s=60)


async def damage_leader(cluster, folder, transport, marker):
    """Make a server lose the first block of the log from `marker` on, and make it the leader."""
    await until_replicated(transport, LOG)
    await cluster.elect(LOG, 0, timeout_s=60)
    async with stopped(cluster, 2):
        flip_bit(folder, 2, LOG, marker)
    await until_replicated(transport, LOG)
    await cluster.elect(LOG, 2, timeout_s=60)


async def test_trimming_keeps_the_unfinished_events_that_the_leader_has_lost(tmp_path):
    async with Cluster(3, folder=tmp_path) as cluster, Node(cluster.url_of(0), durable=SMALL_BLOCKS) as shop:
        readers = [billing([], topic="all-lost"), customers([], topic="first-lost")]
        async with Node(cluster.url_of(0), agents=readers, durable=SMALL_BLOCKS):
            pass
        await publish(shop, Click(data=b"<first>"))
        for number in range(5):
            for topic in ("all-lost", "first-lost"):
                await publish(shop, Order(number=number), topic)
        for _ in range(10):
            await publish(shop, Click(data=bytes(5000)))
        await publish(shop, Order(number=5), "first-lost")
        await damage_leader(cluster, tmp_path, shop.transport, b"<first>")
        assert await shop.transport.after(LOG, "default.log.retention-Order.all-lost", 0) is None

        trimmer = Trimmer(shop.transport, "default", None)
        for _ in range(2):  # The second pass reuses the answers of the replicas.
            await trimmer.trim(await trimmer.read_states(), {LOG: 1.0})
        await until_replicated(shop.transport, LOG)
        await cluster.elect(LOG, 0, timeout_s=60)
        assert await shop.transport.subjects(LOG, "default.log.>") == {
            "default.log.retention-Order.all-lost": 5,
            "default.log.retention-Order.first-lost": 6,
        }


async def test_trimming_keeps_the_payload_of_an_event_that_the_leader_has_lost(tmp_path):
    async with Cluster(3, folder=tmp_path) as cluster, Node(cluster.url_of(0), durable=SMALL_BLOCKS) as shop:
        async with Node(cluster.url_of(0), agents=[billing([])], durable=SMALL_BLOCKS):
            pass
        await shop.streams.ensure_content()
        await jetstream_of(shop.transport).change(CONTENT, lambda config: {**config, "max_bytes": 10 * LARGE}, 60.0)
        await publish(shop, Click(data=b"<first>"))
        await publish(shop, Order(data=bytes(LARGE)))
        for _ in range(10):
            await publish(shop, Click(data=bytes(5000)))
        trimmer = Trimmer(shop.transport, "default", None)
        await trimmer.trim(await trimmer.read_states(), {})
        pieces = await count_in(shop, stream=CONTENT)
        await damage_leader(cluster, tmp_path, shop.transport, b"<first>")
        assert await shop.transport.after(LOG, "default.log.retention-Order", 0) is None

        await trimmer.trim(await trimmer.read_states(), {})
        assert await count_in(shop, stream=CONTENT) == pieces > 0

        # A process that starts later has never seen the event.
        index, log = PayloadIndex(shop.transport, "default", is_copy=False), await shop.transport.stream_state(LOG)
        await index.update(log)
        assert await index.unused(log.time_s + 2 * CONTENT_MARGIN_S, []) == []

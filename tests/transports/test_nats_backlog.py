"""Readers that catch up with a large log stay within the connection's budget of bytes."""

import pytest

from agentbus._support import _congestion_window
from agentbus.transports._interface import ConsumerSpec, StreamLimits, StreamSpec
from harness.waiting import poll_until

LOG = StreamSpec(name="agentbus_shop_log", subjects=("shop.log.>",), limits=StreamLimits(max_bytes=1 << 28))
SMALL = 10
LARGE = 100_000


async def follow(transport, name, received):
    await transport.follow(LOG.name, LOG.subjects, lambda message: received.append(message.sequence), after=0)


async def consume(transport, name, received):
    def receive(job):
        received.append(job.sequence)
        job.ack()

    await transport.consume(ConsumerSpec(stream=LOG.name, name=name, filters=LOG.subjects), receive)


@pytest.mark.slow
@pytest.mark.parametrize("read", [follow, consume])
@pytest.mark.parametrize(
    "sizes",
    [[LARGE] * 100, [SMALL] * 300 + [LARGE] * 100, ([SMALL] * 100 + [5 * LARGE]) * 3],
    ids=["large", "large after small", "larger than a share"],
)
async def test_backlog_arrives_in_order_without_a_reconnect(nats_servers, connect, monkeypatch, read, sizes):
    monkeypatch.setattr(_congestion_window, "MOST", 1 << 19)
    server = nats_servers(extra="max_pending: 3MB")
    server.start()
    transport = await connect(server.url)
    await transport.ensure_stream(LOG)
    for number, size in enumerate(sizes):
        await transport.store("shop.log.photo", bytes(size), message_id=str(number), timeout_s=60)
    readers = {name: [] for name in "abc"}
    for name, received in readers.items():
        await read(transport, name, received)
    await poll_until(lambda: transport.statistics().reconnects or min(map(len, readers.values())) >= len(sizes))
    assert transport.statistics().reconnects == 0
    assert list(readers.values()) == [list(range(1, len(sizes) + 1))] * 3

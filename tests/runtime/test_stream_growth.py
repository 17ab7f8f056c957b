"""Default streams grow before they drop events, and a size that a user has chosen stays."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest
from structlog.testing import capture_logs

from agentbus import Message, Node, StreamLimits
from agentbus.errors import StorageFailed
from agentbus.messaging._durable import _stream_growth
from agentbus.messaging._durable._durable_streams import log_spec
from agentbus.messaging._durable._stream_growth import FULL_BYTES, StreamGrowth
from agentbus.messaging._sites._site_placement import Placement
from agentbus.testing import Cluster
from agentbus.transport import StreamSpec
from agentbus.transports._extensions import extensions_of
from harness.nats_server import NatsServer
from harness.waiting import poll_until

MIB = 1 << 20
LOG, CONTENT = "agentbus_shop_log", "agentbus_shop_content"


class Recording(Message, package="growth"):
    data: bytes = b""


@pytest.fixture
def grows_at_once(monkeypatch):
    monkeypatch.setattr(_stream_growth, "GROW_AT_BYTES", 1)


@asynccontextmanager
async def publisher(folder, storage_mib=16384, **options):
    server = NatsServer(folder, jetstream=f"max_file: {storage_mib * MIB}").start()
    try:
        async with Node(server.url, realm="shop", **options) as node:
            yield node
    finally:
        server.stop()


async def limit_after_growth(node, stream=LOG):
    await StreamGrowth(node.transport, "shop", StreamLimits()).check(None)
    return (await node.transport.stream_state(stream)).limits.max_bytes


@pytest.mark.slow
async def test_log_grows_during_one_burst(tmp_path):
    async with publisher(tmp_path) as node:
        await node.publish(Recording(), durable=True)
        assert await limit_after_growth(node) == 256 * MIB
        event = Recording(data=bytes(500_000))
        for _ in range(11):  # more than the first limit
            await asyncio.gather(*(node.publish(event, durable=True) for _ in range(50)))
        state = await node.transport.stream_state(LOG)
        assert (state.messages, state.limits.max_bytes) == (551, FULL_BYTES)


async def test_content_stream_grows(tmp_path, grows_at_once):
    async with publisher(tmp_path) as node:
        await node.publish(Recording(data=bytes(2 * MIB)), durable=True)
        assert await limit_after_growth(node, CONTENT) == FULL_BYTES


async def test_log_takes_half_of_the_free_storage_only_once(tmp_path, grows_at_once):
    async with publisher(tmp_path, storage_mib=512 + 1024) as node:
        with capture_logs() as logs:
            await node.publish(Recording(), durable=True)
            limits = [await limit_after_growth(node) for _ in range(3)]
        assert 720 * MIB <= limits[0] == limits[2] <= 768 * MIB
        assert "a stream cannot grow to its default size" in [each["event"] for each in logs]


async def test_unused_content_streams_leave_the_storage_to_the_log_of_a_site(tmp_path):
    sizes = {"out": 256, "log": 256, "content": 1024, "content_out": 1024}
    async with publisher(tmp_path, storage_mib=7168) as node:
        for kind, size in sizes.items():
            limits = StreamLimits(max_bytes=size * MIB)
            await node.transport.ensure_stream(
                StreamSpec(name=f"agentbus_site_{kind}", subjects=(kind,), limits=limits)
            )
        await StreamGrowth(node.transport, "site", StreamLimits()).check(Placement("north"))
        for kind, size in (sizes | {"out": 2048}).items():
            assert (await node.transport.stream_state(f"agentbus_site_{kind}")).limits.max_bytes == size * MIB


@pytest.mark.parametrize("size", [64 * MIB, 256 * MIB, 300 * MIB, -1])
async def test_chosen_size_stays(tmp_path, grows_at_once, size):
    async with publisher(tmp_path, durable=StreamLimits(max_bytes=size)) as node:
        await node.publish(Recording(), durable=True)
        sizing = extensions_of(node.transport).stream_sizing(LOG, 256 * MIB)

        async def is_recorded():
            return not (await sizing.read()).is_default

        await poll_until(is_recorded)
        assert await limit_after_growth(node) == size


@pytest.mark.slow
async def test_log_of_a_cluster_takes_half_of_the_free_storage_while_a_server_is_down(grows_at_once):
    async with Cluster(3) as cluster, Node(cluster.url_of(0), realm="shop") as node:
        await node.transport.ensure_stream(log_spec("other", StreamLimits(max_bytes=(8192 - 512 - 1024) * MIB)))
        await node.publish(Recording(), durable=True)
        cluster.kill(2)
        limit = 0
        async with asyncio.timeout(90):
            while not limit:
                with suppress(StorageFailed):  # an election
                    limit = await limit_after_growth(node)
        assert 720 * MIB <= limit <= 768 * MIB

"""Readers leave only a few bytes waiting on a line. The tests count bytes, so they do not depend on timing."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from agentbus.errors import StorageFailed
from agentbus.storage import Bucket, Checkpoints
from agentbus.transports._interface import ConsumerSpec, StreamSpec
from agentbus.transports._receive_window import INITIAL_BYTES, receive_window
from harness.shaped_line import ShapedLine
from harness.waiting import poll_until

from .test_nats_backlog import LOG, consume, follow

pytestmark = pytest.mark.slow
VALUES = StreamSpec(name="KV_shop_values", subjects=("values.>",))


@pytest.fixture
async def shop(nats_server, connect):
    """A transport behind a line, and an office with a direct connection."""
    async with ShapedLine(nats_server.port, mbit_per_s=100, round_trip_s=0.002) as line:
        office = await connect(nats_server.url)
        await office.ensure_stream(LOG)
        await office.ensure_stream(VALUES)
        transport = await connect(f"nats://127.0.0.1:{line.port}")
        yield SimpleNamespace(line=line, office=office, transport=transport)
        await transport.close()


async def store(transport, subjects, size):
    writes = (
        transport.store(subject, bytes(size), message_id=f"{subject}-{size}-{number}", timeout_s=60)
        for number, subject in enumerate(subjects)
    )
    await asyncio.gather(*writes)


async def arrived_before_a_control_message(shop, count):
    """Send a message while the line is held, and return `count()` at its arrival."""
    counts = []
    shop.transport.subscribe("control", lambda *_: counts.append(count()))
    shop.transport.send("control", b"")
    shop.line.down.passing.set()
    await poll_until(lambda: counts)
    return counts[0]


@pytest.mark.sampled
@pytest.mark.parametrize("read", [follow, consume])
@pytest.mark.parametrize("size", [3000, 30_000])
async def test_burst_for_idle_readers_does_not_fill_the_line(shop, read, size):
    readers = [[] for _ in range(12)]
    for number, received in enumerate(readers):
        await read(shop.transport, f"reader{number}", received)
    await store(shop.office, ["shop.log.a"], 10)
    await poll_until(lambda: all(readers))
    await shop.transport.flush()
    shop.line.down.passing.clear()
    await store(shop.office, ["shop.log.a"] * 10, size)
    early = await arrived_before_a_control_message(shop, lambda: sum(len(each) - 1 for each in readers))
    assert early * size <= 1.5 * INITIAL_BYTES
    await poll_until(lambda: min(map(len, readers)) >= 11)
    assert readers == [list(range(1, 12))] * 12


async def test_concurrent_reads_do_not_fill_the_line(shop):
    subjects = [f"values.{number}" for number in range(40)]
    await store(shop.office, subjects, 20_000)
    shop.line.down.passing.clear()
    before = shop.transport.statistics().sent
    reads = asyncio.gather(*(shop.transport.last(VALUES.name, each, timeout_s=60) for each in subjects))
    await asyncio.sleep(0)
    sent = shop.transport.statistics().sent - before
    shop.line.down.passing.set()
    assert [message.subject for message in await reads] == subjects
    assert 0 < sent * 20_000 <= INITIAL_BYTES
    assert not receive_window(shop.transport).shares


async def test_read_that_waits_for_its_turn_has_a_deadline(shop):
    shop.line.down.passing.clear()
    earlier = asyncio.gather(*(shop.transport.last(VALUES.name, "values.a", timeout_s=60) for _ in range(10)))
    await asyncio.sleep(0)
    with pytest.raises(StorageFailed, match="earlier reads got no answer"):
        await shop.transport.last(VALUES.name, "values.b", timeout_s=0.01)
    shop.line.down.passing.set()
    assert await earlier == [None] * 10
    assert receive_window(shop.transport).path.flying == 0


async def test_large_value_in_transit_is_not_requested_again(shop):
    await store(shop.office, ["values.a"], 500_000)
    shop.line.down.bytes_per_s = 250e3
    message = await shop.transport.last(VALUES.name, "values.a", timeout_s=60)
    await shop.transport.flush(timeout_s=60)
    assert len(message.body) == 500_000
    assert shop.line.down.bytes < 1_000_000


@pytest.mark.parametrize("size", [600_000, 1_500_000])
async def test_large_checkpoint_travels_in_small_pieces(shop, size):
    bucket = await Bucket.open(shop.transport, "states", realm="shop")
    state = random.Random(1).randbytes(size)
    await Checkpoints(bucket).save("till", state)
    assert max(len(entry.value) for entry in await bucket.entries("till.>")) <= INITIAL_BYTES
    assert (await Checkpoints(bucket).load("till")).state == state


async def test_listing_has_the_last_value_of_every_size(shop):
    sizes = [10, 200_000, 10, 10, 50_000, 700_000, 10]
    for number, size in enumerate(sizes):
        await store(shop.office, [f"values.{number}"], 1)
        await store(shop.office, [f"values.{number}"], size)
    received = []
    await shop.transport.follow(VALUES.name, VALUES.subjects, lambda message: received.append(len(message.body)))
    await store(shop.office, ["values.new"], 900_000)
    await poll_until(lambda: 900_000 in received)
    assert received == [*sizes, 900_000]


async def test_unsettled_jobs_hold_no_room_and_a_refused_request_is_no_attempt(shop):
    await store(shop.office, ["shop.log.a"] * 4, 200_000)
    jobs = []
    await shop.transport.consume(ConsumerSpec(stream=LOG.name, name="slow", filters=LOG.subjects), jobs.append)
    await poll_until(lambda: len(jobs) == 4 and not receive_window(shop.transport).path.flying)
    jobs[1].retry()
    await poll_until(lambda: len(jobs) == 5)
    assert [(job.sequence, job.attempt) for job in jobs] == [(1, 1), (2, 1), (3, 1), (4, 1), (2, 2)]


@pytest.mark.parametrize("restricted", [False, True])
async def test_stream_is_pushed_if_pull_requests_are_denied(nats_servers, connect, restricted):
    user = '{user: a, password: b, permissions: {publish: {deny: "$JS.API.CONSUMER.MSG.NEXT.>"}}}'
    server = nats_servers(extra=f"authorization {{users: [{user}]}}\nno_auth_user: a")
    server.start()
    transport = await connect(server.url, restricted=restricted)
    await transport.ensure_stream(VALUES)
    await store(transport, ["values.a"], 2)
    received = []
    await transport.follow(VALUES.name, VALUES.subjects, lambda message: received.append(len(message.body)))
    await store(transport, ["values.a"], 3)
    await poll_until(lambda: 3 in received)
    assert received == [2, 3]
    assert bool(transport.statistics().errors) == restricted

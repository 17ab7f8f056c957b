"""A full bucket keeps room for deletions and leases."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from agentbus import Agent, Message, rpc
from agentbus.errors import Conflict, StorageFull
from agentbus.storage import Bucket, CheckpointedAgent, Delete
from agentbus.storage.checkpoints._kept_checkpoints import KeptCheckpoints
from tests.entities.journal import simulated

SIZE = 64 << 10


class Ping(Message, package="full"):
    node: str


class Leader(Agent):
    singleton = True

    @rpc(Ping, Ping)
    async def ping(self, ping, ctx):
        return Ping(node=ctx.node)


async def fill(bucket, prefix="shop"):
    """Write until even an empty value is refused, and return the keys."""
    keys = []
    for size in (1000, 10, 0):
        with suppress(StorageFull):
            for number in count(len(keys)):
                await bucket.put(f"{prefix}.{number}", bytes(size))
                keys.append(f"{prefix}.{number}")
    return keys


@pytest.mark.parametrize(("writers", "tasks"), [(1, 1), (1, 100), (4, 1)])
@simulated
async def test_writers_leave_the_reserve_free(sim, writers, tasks):
    node = await sim.node("a")
    buckets = [await Bucket.open(node, "things", max_bytes=SIZE) for _ in range(writers)]
    await asyncio.gather(*(fill(bucket, f"w{number}") for number, bucket in enumerate(buckets * tasks)))
    assert 0.85 * SIZE < (await node.transport.stream_state(buckets[0].stream)).size < 0.95 * SIZE


@simulated
async def test_many_writers_share_the_last_room(sim):
    node = await sim.node("a")
    buckets = [await Bucket.open(node, "things", max_bytes=1 << 20) for _ in range(24)]
    await buckets[0].put("ballast", bytes(900_000))
    sim.link(delay_s=(0.001, 0.001))
    writes = [bucket.put(f"k{number}", bytes(700)) for number, bucket in enumerate(buckets * 12)]
    await asyncio.gather(*writes, return_exceptions=True)
    assert (await node.transport.stream_state(buckets[0].stream)).size < (1 << 20) - 10_000


@pytest.mark.parametrize("gap_s", [0, 0.05])
@simulated
async def test_writes_that_queue_behind_refusals_leave_the_reserve_free(sim, gap_s):
    bucket = await Bucket.open(await sim.node("a"), "things", max_bytes=1 << 20)
    with suppress(StorageFull):
        for number in count():
            await overwrite(bucket, f"k{number}", 1)
    sim.uplink("a", delay_s=(0.2, 0.2))

    async def add(number):
        await asyncio.sleep(number * gap_s)
        with pytest.raises(StorageFull, match="reserved for deletions"):
            await overwrite(bucket, f"new{number}", 1)

    await asyncio.gather(*map(add, range(100)))


async def distant_full_bucket(sim):
    bucket = await Bucket.open(await sim.node("a"), "things", max_bytes=SIZE)
    keys = await fill(bucket)
    sim.uplink("a", delay_s=(0.2, 0.2))
    return bucket, keys


@pytest.mark.parametrize("distinct", [1, 40])
@simulated
async def test_new_keys_that_queue_behind_overwrites_are_refused(sim, distinct):
    bucket, keys = await distant_full_bucket(sim)
    written = [keys[number % distinct] for number in range(60)] + [f"new{number}" for number in range(20)]
    results = await asyncio.gather(*(bucket.put(key, bytes(1000)) for key in written), return_exceptions=True)
    assert list(map(type, results)) == [int] * 60 + [StorageFull] * 20


@simulated
async def test_writes_that_free_room_succeed_soon_behind_refusals(sim):
    bucket, keys = await distant_full_bucket(sim)
    refused = [bucket.put(f"new{number}", bytes(1000)) for number in range(100)]
    accepted = [bucket.put(keys[0], b"x"), bucket.delete(keys[1]), bucket.put("fits", bytes(1000))]
    async with asyncio.timeout(5):
        results = await asyncio.gather(*refused, *accepted, return_exceptions=True)
    assert list(map(type, results)) == [StorageFull] * 100 + [int] * 3


@simulated
async def test_a_queued_write_is_compared_with_the_previous_write_of_its_key(sim):
    bucket, keys = await distant_full_bucket(sim)
    writes = [bucket.put(keys[0], b""), bucket.put("new", bytes(600)), bucket.put(keys[0], bytes(1000))]
    assert list(map(type, await asyncio.gather(*writes, return_exceptions=True))) == [int, int, StorageFull]


async def overwrite(bucket, key, times):
    for _ in range(times):
        await bucket.put(key, bytes(20_000))


@pytest.mark.slow
@simulated
async def test_concurrent_writes_rarely_wait_for_the_size(sim):
    bucket = await Bucket.open(await sim.node("a"), "things")
    sim.link(delay_s=(0.001, 0.001))
    began_s = sim.now()
    await bucket._backend.latest("k0", confirmed=False)
    round_trip_s = sim.now() - began_s
    await asyncio.gather(*(overwrite(bucket, f"k{number}", 10) for number in range(64)))
    assert sim.now() - began_s < 17 * round_trip_s


@pytest.mark.slow
@pytest.mark.parametrize("still_writing", [False, True])
@simulated
async def test_the_credit_of_a_burst_ends_before_others_have_filled_the_bucket(sim, still_writing):
    node = await sim.node("a")
    bucket, other = [await Bucket.open(node, "things", max_bytes=4 << 20) for _ in range(2)]
    if still_writing:
        await bucket._backend.reserve.admit([Delete("slow")], asyncio.get_running_loop().time(), 5)
    await asyncio.gather(overwrite(bucket, "one", 1), overwrite(bucket, "two", 1))
    with suppress(StorageFull):
        for number in count():
            await overwrite(other, f"k{number}", 1)
    await sim.sleep(0.1 if still_writing else 0)
    assert not await bucket._backend.reserve.try_take(40_000, asyncio.get_running_loop().time())


@simulated
async def test_writes_that_waited_for_a_check_continue_together(sim):
    bucket = await Bucket.open(await sim.node("a"), "things")
    loop = asyncio.get_running_loop()
    steps = []

    async def admit(number):
        await bucket._backend.reserve.admit([Delete("key")], loop.time(), 5)
        steps.append(number)
        loop.call_soon(steps.append, "next iteration")

    await asyncio.gather(*map(admit, range(20)))
    assert steps[:20] == list(range(20))


@pytest.mark.parametrize("cancelled", [0, 1, 20])
@simulated
async def test_writes_keep_their_order_across_checks_and_cancellations(sim, cancelled):
    bucket = await Bucket.open(await sim.node("a"), "things", max_bytes=SIZE)
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        writes = [group.create_task(bucket.put("key", bytes(number % 3 * 700))) for number in range(40)]
        await asyncio.sleep(0)
        writes.pop(cancelled).cancel()
    assert [write.result() for write in writes] == list(range(1, 40))


@simulated
async def test_a_full_bucket_accepts_what_adds_no_data(sim):
    bucket = await Bucket.open(await sim.node("a"), "things", max_bytes=SIZE)
    keys = await fill(bucket)
    await bucket.put(keys[0], b"x" * 1000)
    with pytest.raises(StorageFull, match="reserved for deletions"):
        await bucket.put(keys[0], bytes(2000))
    with pytest.raises(Conflict):
        await bucket.create(keys[0], bytes(2000))
    await bucket.commit([Delete(key) for key in keys[1:4]])
    await bucket.put(keys[0], bytes(2000))


@pytest.mark.slow
@simulated
async def test_upgrades_keep_only_the_newest_checkpoints(sim):
    for version in range(1, 14):

        class Till(CheckpointedAgent):
            singleton = True
            checkpoint_version = version

            def snapshot(self):
                return b"state"

            def restore(self, state):
                assert state == b"state"

            def upgrade_checkpoint(self, state, version):
                return state

        await sim.node(f"v{version}", agents=[Till()])
        await sim.stop(f"v{version}")
    kept = await KeptCheckpoints(await Bucket.open(await sim.node("a"), "checkpoints"), "till").heads()
    assert [head.version for head, _ in kept.values()] == list(range(3, 13))


@simulated
async def test_a_singleton_starts_stays_and_moves_while_its_bucket_is_full(sim):
    client = await sim.node("client")
    bucket = await Bucket.open(client, "checkpoints", max_bytes=SIZE)
    await fill(bucket)
    for name in ("a", "standby-with-a-longer-name"):
        await sim.node(name, agents=[Leader()])
    await fill(bucket, "more")
    await sim.sleep(30)
    assert (await client.request(Ping(), Ping, to="leader")).node == "a"
    await sim.stop("a")
    assert (await client.request(Ping(), Ping, to="leader")).node == "standby-with-a-longer-name"


@simulated
async def test_deletions_with_history_leave_a_part_of_the_reserve(sim):
    node = await sim.node("a")
    bucket = await Bucket.open(node, "things", max_bytes=SIZE, history=5)
    keys = []
    with suppress(StorageFull):
        for number in count():
            await bucket.put(f"k{number}", bytes(100))
            keys.append(f"k{number}")
    refusals = await asyncio.gather(*map(bucket.delete, keys), return_exceptions=True)
    assert "use purge" in str(refusals[-1])
    assert (await node.transport.stream_state(bucket.stream)).size < 0.95 * SIZE
    await asyncio.gather(*map(bucket.purge, keys))
    await bucket.put("new", bytes(10_000))

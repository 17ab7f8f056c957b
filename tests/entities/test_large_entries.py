"""Large states and reminders change atomically, reach every reader, and leave no chunks behind."""

import asyncio

import pytest

from agentbus import Node
from agentbus.entities import read_states
from agentbus.entities._codec import DeleteEntityKey, EntityEntry, EntityKeyDeleted
from agentbus.entities._entry_reader import ATTEMPTS, EntryReader
from agentbus.entities._model import entry_key, partition_of
from agentbus.errors import AgentBusError, SchemaMismatch, StorageFailed, StorageFull
from agentbus.testing import Cluster
from tests.rare_moments import HeldCall

from .archive import (
    MIB,
    Archive,
    Fill,
    Peek,
    Volume,
    bucket_of,
    chunk_bytes,
    data,
    digest,
    fill,
    has_chunks,
    inspect,
    nth_call,
    slow_line,
    start,
    without_threads,
)
from .journal import simulated


def stored_size(size):
    return Volume(data=bytes(size)).ByteSize()


async def states(node):
    return [state.data async for _, state in read_states(node, Archive())]


def record_writes(service):
    batches = []
    write = service._store.write

    async def recording(changes):
        batches.append(changes)
        return await write(changes)

    service._store.write = recording
    return batches


@pytest.mark.extended
async def test_a_state_of_30_mib_survives_a_takeover_on_a_cluster():
    async with Cluster(3) as cluster, Node(cluster.url) as client:
        async with Node(cluster.url, agents=[Archive()]):
            await fill(client, 30 * MIB, 1)
            await fill(client, 30 * MIB, 2)
        async with Node(cluster.url, agents=[Archive()]):
            assert await inspect(client) == digest(30 * MIB, 2)
        assert await chunk_bytes(client) == stored_size(30 * MIB)


@pytest.mark.parametrize(
    ("max_payload", "size"), [(MIB, 600_000), pytest.param(4096, 2 * MIB + 100_000, marks=pytest.mark.slow)]
)
@simulated
async def test_a_state_grows_shrinks_and_moves_without_leaving_chunks(sim, max_payload, size):
    sim.broker.max_payload = max_payload
    client = await sim.node("client")
    assert client.transport.max_payload == max_payload
    await start(sim)
    await fill(client, size, 1)
    await fill(client, 2 * size, 2)
    sim.crash("a")
    await start(sim, "b")
    assert await inspect(client, kind=Peek) == await inspect(client) == digest(2 * size, 2)
    await fill(client, size, 3)
    await sim.sleep(1)
    assert await chunk_bytes(client) == stored_size(size)
    assert await states(client) == [data(size, 3)]
    await fill(client, 10)
    await sim.sleep(1)
    assert await chunk_bytes(client) == 0
    stored = await (await bucket_of(client)).get(entry_key("k"))
    assert stored.value == EntityEntry(state=Volume(data=data(10)).SerializeToString()).SerializeToString()


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["crash", "freeze"])
@pytest.mark.parametrize("batches", [1, 4, 5])
@simulated
async def test_an_interrupted_commit_changes_all_or_nothing(sim, monkeypatch, ending, batches):
    (_, service), client = await start(sim), await sim.node("client")
    slow_line(monkeypatch, client)
    await fill(client, MIB + 1000, 1)
    held = HeldCall(service._store, "write", nth_call(batches, has_chunks), after=True)
    request = asyncio.create_task(fill(client, MIB + 1000, 2))
    await held.reached()
    request.cancel()
    getattr(sim, ending)("a")
    await start(sim, "b")
    await sim.sleep(10)
    assert await states(client) == [data(MIB + 1000, 2 if batches == 5 else 1)]
    assert await chunk_bytes(client) == stored_size(MIB + 1000)
    if ending == "freeze":  # The successor uses the names that the frozen copy is about to write.
        await client.publish(Fill(key="k", size=MIB, seed=3), durable=True)
        await sim.sleep(1)
        stored = await (await bucket_of(client)).entries("chunk.>")
        sim.thaw("a")
        held.release()
        await sim.sleep(5)
        assert await states(client) == [data(MIB, 3)]
        assert await (await bucket_of(client)).entries("chunk.>") == stored


@simulated
async def test_a_refused_commit_leaves_no_chunks(sim, monkeypatch):
    node, service = await start(sim)
    slow_line(monkeypatch, node)
    HeldCall(service._store, "write", nth_call(3, has_chunks)).release(StorageFull("the bucket is full"))
    with pytest.raises(StorageFull):
        await fill(node, MIB)
    await sim.sleep(15)
    assert (await inspect(node), await chunk_bytes(node)) == (digest(0), 0)


@simulated
async def test_chunks_keep_to_the_batches_of_a_slow_line(sim, monkeypatch):
    node, service = await start(sim)
    slow_line(monkeypatch, node)
    batches = record_writes(service)
    await fill(node, 2 * MIB)
    assert max(sum(len(each.value) for each in batch) for batch in batches) < 300_000


@simulated
async def test_partitions_whose_states_each_fill_a_commit_take_turns(sim, monkeypatch):
    node, service = await start(sim)
    slow_line(monkeypatch, node)
    first = HeldCall(service._store, "write")
    keys = list({partition_of(key): key for key in "abcdefgh"}.values())[:3]
    for seed in range(4):
        for key in keys:
            await node.publish(Fill(key=key, size=300_000, seed=seed), durable=True)
    await sim.sleep(0.1)
    batches = record_writes(service)
    first.release()
    await sim.sleep(1)
    written = [each.key for batch in batches for each in batch if each.key.startswith("key.")]
    assert set(written[:3]) == set(map(entry_key, keys))


@simulated
async def test_a_large_state_is_neither_written_for_a_reminder_nor_downloaded_by_its_holder(sim):
    node, service = await start(sim)
    await fill(node, 5 * MIB)
    batches = record_writes(service)
    download = HeldCall(service._store.entries, "_read", lambda keys: keys[0].startswith("chunk."))
    download.release(StorageFailed("the chunks were read"))
    assert await inspect(node, kind=Peek) == digest(5 * MIB)
    await fill(node, 10, remind_s=100)
    assert batches
    assert not any(map(has_chunks, batches))


@pytest.mark.parametrize("size", [300_000, pytest.param(3 * MIB, marks=pytest.mark.slow)])
@pytest.mark.parametrize("fails", [False, True])
@simulated
async def test_a_large_reminder_survives_a_crash_and_a_dead_letter(sim, monkeypatch, size, fails):
    without_threads(monkeypatch)
    client = await sim.node("client")
    await start(sim)
    await fill(client, size, remind_s=20)
    sim.crash("a")
    agent = Archive()
    agent.is_broken = fails
    await start(sim, "b", agent)
    await sim.sleep(25)
    if fails:
        agent.is_broken = False
        (letter,) = await client.dead_letters.ls()
        if size > MIB:  # The letter has its own copy of the message.
            assert await client.transport.purge(client.streams.content, f"{client.subjects.realm}.content.>")
        await client.dead_letters.retry(letter.number)
    assert await inspect(client) == digest(size)
    await client.request(DeleteEntityKey(key="k"), EntityKeyDeleted, to="archive")
    assert await chunk_bytes(client) == 0


@pytest.mark.parametrize("changes", [1, 2, pytest.param(ATTEMPTS, marks=pytest.mark.slow)])
@simulated
async def test_a_reader_starts_again_if_the_state_changes_meanwhile(sim, changes):
    node, service = await start(sim)
    await fill(node, 600_000, 100)
    seeds = list(range(changes))

    async def read(keys):
        if seeds and keys[0].startswith("chunk."):
            await fill(node, 600_000, seeds.pop())
        return await service._store.read(keys)

    if changes == ATTEMPTS:
        with pytest.raises(StorageFailed, match="while it was being read"):
            await EntryReader(read).read("k")
    else:
        assert Volume.FromString((await EntryReader(read).read("k")).state).data == data(600_000)


@pytest.mark.parametrize("damage", ["deleted", "replaced"])
@simulated
async def test_a_damaged_chunk_blocks_its_key_until_the_key_is_deleted(sim, damage):
    client = await sim.node("client")
    await start(sim)
    await fill(client, MIB)
    await sim.stop("a")
    bucket = await bucket_of(client)
    key = sorted(await bucket.keys("chunk.>"))[3]
    await (bucket.delete(key) if damage == "deleted" else bucket.put(key, bytes(128 << 10)))
    await start(sim, "b")
    for read in (inspect(client), inspect(client, kind=Peek), states(client)):
        with pytest.raises(SchemaMismatch, match="key 'k' is damaged"):
            await read
    await client.publish(Fill(key="k", size=5), durable=True)
    await sim.sleep(1)
    assert await chunk_bytes(client) > 0
    await client.request(DeleteEntityKey(key="k"), EntityKeyDeleted, to="archive")
    assert (await inspect(client), await chunk_bytes(client)) == (digest(5), 0)


@simulated
async def test_a_new_release_tries_its_conversion_on_a_large_state(sim):
    class Converting(Archive):
        state_version = 2

        def upgrade_state(self, state, version):
            raise ValueError(f"{len(state)} bytes")

    node, _ = await start(sim)
    await fill(node, MIB)
    with pytest.raises(AgentBusError, match=f"{stored_size(MIB)} bytes"):
        await start(sim, "b", Converting())


@pytest.mark.parametrize("remind_s", [0, 100])
@simulated
async def test_a_change_without_room_for_a_second_copy_fails_alone(sim, remind_s):
    class Small(Archive):
        max_bytes = 4 * MIB

    node, service = await start(sim, agent=Small())
    await fill(node, 5 * MIB // 2, 1, remind_s=remind_s)
    batches = record_writes(service)
    with pytest.raises(StorageFull):
        await fill(node, 5 * MIB // 2, 2, remind_s=remind_s)
    assert not any(map(has_chunks, batches))
    await fill(node, 10, key="other")
    await fill(node, 10, remind_s=remind_s)
    assert await chunk_bytes(node) == 0

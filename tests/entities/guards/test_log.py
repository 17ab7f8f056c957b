"""An entity skips no event of a log that is slow, damaged or restored, and reports the events that are gone."""

import asyncio
from dataclasses import replace

import pytest

from agentbus.entities import _follower, _machine, _takeover
from agentbus.entities._follower import PacedFollower
from agentbus.entities._intake import LogEnd
from agentbus.errors import StorageFailed
from agentbus.messaging._durable._log_witness import LogWitness
from tests.entities.journal import Noted, lines, note, simulated
from tests.rare_moments import HeldCall, lose_at_leader, mark_restore, was_logged

from .copies import NEIGHBOR, NUMBER, Watched, change_record, start


async def load(node, service, alive=()):
    return await _takeover.load_partitions(node.cells["journal"], service._store, [NUMBER], alive)


async def log_state(node):
    return await node.transport.stream_state(node.streams.log)


async def follower_of_three_events(sim):
    node = await sim.node("a")
    for text in "xyz":
        await note(node, "k", text)
    return node, PacedFollower(node.transport, node.streams.log, [node.subjects.durable("journal.Note")])


async def read(follower, after):
    await follower.read(after, 9)
    await asyncio.sleep(0.1)
    return [each.sequence for each in await follower.read(after, 9)]


@simulated
async def test_a_follower_goes_back_and_ignores_repeated_and_outdated_deliveries(sim):
    _, follower = await follower_of_three_events(sim)
    assert await read(follower, 2) == [3]
    assert await read(follower, 0) == [1, 2, 3]
    (first,) = await follower.read(0, 1)
    follower._receive(follower._generation, first)
    follower._receive(follower._generation - 1, replace(first, sequence=9))
    assert await read(follower, 1) == [2, 3]


@simulated
async def test_a_follower_replaces_a_silent_subscription(sim):
    node, follower = await follower_of_three_events(sim)
    await read(follower, 3)
    follower._following.stop()
    follower.expected = (await note(node, "k", "x")).sequence
    await read(follower, 3)
    assert await read(follower, 3) == [4]


@simulated
async def test_a_follower_with_a_full_buffer_leaves_events_in_the_log(sim, monkeypatch):
    monkeypatch.setattr(_follower, "BUFFER_BYTES", 100)
    node, follower = await follower_of_three_events(sim)
    await read(follower, 3)
    for text in "xy":
        await note(node, "k", text)
        await sim.sleep(0.1)
    assert await read(follower, 3) == [4]
    assert await read(follower, 4) == [5]


@simulated
async def test_a_running_copy_handles_the_events_that_reuse_the_numbers_of_a_lost_end(sim):
    node, service = await start(sim)
    await sim.sleep(2)
    for _ in range(60):
        stored = await node.publish(Noted(), durable=True)
    await lines(node, "k")
    assert service.held[NUMBER].position == stored.sequence
    sim.lose_writes(1, stream=node.streams.log)
    await sim.restart("broker")
    await sim.sleep(3)
    assert (await note(node, "k", "x")).sequence < stored.sequence
    assert await lines(node, "k") == ["x"]


@simulated
async def test_a_copy_records_its_types_again_in_a_bucket_that_has_lost_them(sim):
    _, service = await start(sim)
    await sim.sleep(2)
    sim.lose_writes(10, stream=service._store.bucket.name)
    await sim.restart("broker")
    await sim.sleep(4)
    assert await service._store.read(["types"]) != [None]


@simulated
async def test_a_request_waits_for_an_earlier_event_that_is_read_slowly(sim):
    node, service = await start(sim)
    decoding = HeldCall(service._intake._decoder, "decode")
    polling = HeldCall(service._intake, "_read_end")
    await note(node, "k", "x")
    request = asyncio.create_task(lines(node, "k"))
    await polling.reached()
    service._intake.advance()
    polling.release()
    await sim.sleep(0.5)
    decoding.release()
    assert await request == ["x"]


@pytest.mark.parametrize("clue", ["the event was seen", "the polls have paused"])
@simulated
async def test_a_position_does_not_pass_an_event_that_only_the_leader_has_lost(sim, clue):
    node, service = await start(sim)
    decoding = HeldCall(service._intake._decoder, "decode")
    stored = await note(node, "k", "x")
    await sim.sleep(1.1)
    await lose_at_leader(node, stored.sequence)
    if clue == "the polls have paused":
        service._intake.end = LogEnd()
    await sim.sleep(1.1)
    decoding.release()
    assert await lines(node, "k") == ["x"]


@simulated
async def test_a_full_partition_opens_no_more_keys(sim, monkeypatch):
    node, _ = await start(sim, agent := Watched())
    await note(node, NEIGHBOR, "x", remind_s=0.3)
    await sim.sleep(0.1)
    monkeypatch.setattr(_machine, "MAX_LANES", 1)
    await note(node, "k", "slow")
    await sim.sleep(0.5)
    await note(node, NEIGHBOR, "y")
    await sim.sleep(0.2)
    assert agent.runs == ["x", "slow"]
    assert await lines(node, NEIGHBOR) == ["x", "ring x", "y"]


@pytest.mark.parametrize("lost", ["first", "last"])
@simulated
async def test_a_waiting_event_that_the_log_has_dropped_is_reported(sim, lost):
    node, _ = await start(sim, Watched({"first": OSError}))
    await note(node, "k", "first")
    last = await note(node, "k", "last")
    await sim.sleep(0.1)
    await sim.stop("a")
    client = await sim.node("client")
    if lost == "first":
        await client.transport.purge(client.streams.log, ">", before=last.sequence)
    else:
        await client.transport.delete_message(client.streams.log, last.sequence)
    await start(sim, name="b")
    assert await lines(client, "k", timeout_s=10) == ["last" if lost == "first" else "first"]
    assert was_logged(sim, "waiting events of a key may be lost")


@simulated
async def test_a_takeover_leaves_a_partition_that_a_live_copy_has_just_taken(sim):
    node, service = await start(sim)
    assert [each.recovering for each in await load(node, service)] == [False]
    await change_record(service, holder="b", epoch=7)
    assert await load(node, service, alive=[7]) == []
    assert [each.recovering for each in await load(node, service)] == [True]


@simulated
async def test_a_takeover_applies_each_restore_once(sim, monkeypatch):
    node, service = await start(sim)
    await lines(node, "k")
    mark_restore(monkeypatch, _takeover, node, end=3, backup_s=1.0)
    (partition,) = await load(node, service)
    assert partition.position == 3
    partition.advance(LogWitness(5), 0.0)
    await service._committer.take([partition])
    assert [each.position for each in await load(node, service)] == [5]


@pytest.mark.parametrize(("position", "age_s"), [(5, 60), (500, 1)])
@simulated
async def test_a_takeover_reads_a_recreated_log_from_its_start(sim, position, age_s):
    node, service = await start(sim)
    oldest = await node.transport.after(node.streams.log, ">", 0)
    await change_record(service, position=position, position_s=oldest.time_s - age_s, time_s=oldest.time_s - age_s)
    assert [each.position for each in await load(node, service)] == [oldest.sequence - 1]


@pytest.mark.parametrize("leader", ["is damaged", "catches up"])
@simulated
async def test_a_takeover_does_not_rewind_to_the_end_of_a_leader_that_is_behind(sim, leader):
    node, service = await start(sim)
    await change_record(service, position=(await log_state(node)).last + 1)

    async def ask_replicas(stream, filters, after):
        if leader == "is damaged":
            return await node.transport.after(stream, ">", 0)
        if after:
            await node.publish(Noted(), durable=True)
        return None

    node.transport.lost_by_leader = ask_replicas
    with pytest.raises(StorageFailed, match="leader lacked events"):
        await load(node, service)


@simulated
async def test_a_new_entity_starts_before_an_event_that_only_the_leader_has_lost(sim):
    node, service = await start(sim)
    await node.transport.purge(service._store.bucket.name, ">")
    first = (await log_state(node)).first
    await lose_at_leader(node, first)
    assert [each.position for each in await load(node, service)] == [first - 1]

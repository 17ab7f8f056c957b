"""Requests and events run once, and in the right copy, while partitions move."""

import asyncio

import pytest

from agentbus import on, rpc
from agentbus.entities import _entry_cache, _machine
from agentbus.entities._codec import EntityPartition, EntityTypes
from agentbus.entities._model import record_key
from agentbus.entities._placement import RunningCopy
from agentbus.errors import ConfigurationError, DeadlineExceeded, StorageFull
from agentbus.storage import Put
from tests.entities.journal import Lines, Note, Read, lines, note, simulated
from tests.rare_moments import HeldCall, was_logged

from .copies import NEIGHBOR, NUMBER, Watched, change_record, changes_a_key, read_record, start

pytestmark = pytest.mark.slow


class OneAtATime(Watched):
    @on(Note, key="key", concurrency=1)
    async def note(self, note, ctx):
        await self.write(note.text, ctx)

    @rpc(Read, Lines, key="key", concurrency=1)
    async def read(self, read, ctx):
        await self.write(read.text, ctx)
        return ctx.state


def announce_other_holder(node, service, **evidence):
    service._view.heartbeat(RunningCopy("b", 7, False, frozenset([NUMBER]), node.bus.loop.time(), **evidence))


def fill_bucket(service):
    async def refuse(size, now_s, **_):
        return False

    service._store.bucket.reserve.try_take = refuse


@pytest.mark.parametrize("key", ["k", NEIGHBOR])
@simulated
async def test_a_copy_that_is_leaving_finishes_its_handler_and_starts_no_other(sim, key):
    node, _ = await start(sim, agent := OneAtATime())
    await note(node, "k", "slow")
    await note(node, key, "next")
    await sim.sleep(0.1)
    await sim.stop("a")
    await start(sim, successor := OneAtATime(), "b")
    await sim.sleep(0.5)
    assert (agent.runs, successor.runs) == (["slow"], ["next"])


@simulated
async def test_a_request_that_expires_while_it_waits_for_a_slot_does_not_take_the_next_one_with_it(sim):
    node, _ = await start(sim, agent := OneAtATime())
    slow = asyncio.create_task(lines(node, "other", "slow"))
    await sim.sleep(0.05)
    for key in ("k", NEIGHBOR):
        with pytest.raises(DeadlineExceeded):
            await lines(node, key, "expired", timeout_s=0.1)
    assert await lines(node, "k", "next", timeout_s=3) == ["next"]
    await slow
    await sim.sleep(0.1)
    assert agent.runs == ["slow", "next"]
    assert not [entry for entry in sim.logs if entry["level"] == "error"]


@pytest.mark.parametrize("timeout_s", [0.1, None])
@simulated
async def test_a_request_whose_caller_has_left_frees_its_place_in_the_queue(sim, timeout_s):
    node, service = await start(sim)
    client = await sim.node("client")
    await note(node, "k", "x", sleep_s=4)
    request = asyncio.create_task(lines(client, "k", timeout_s=timeout_s))
    await sim.sleep(0.05)
    assert service.held[NUMBER].lanes["k"].requests
    await sim.sleep(2)
    request.cancel()
    await asyncio.gather(request, return_exceptions=True)
    await sim.sleep(1)
    assert not service.held[NUMBER].lanes["k"].requests


@simulated
async def test_a_request_that_expired_in_the_socket_of_a_frozen_copy_does_not_run(sim):
    await start(sim, agent := Watched())
    client = await sim.node("client")
    sim.freeze("a")
    request = asyncio.create_task(lines(client, "k", "late", timeout_s=1))
    await sim.sleep(0.1)
    sim.crash("client")
    await sim.sleep(4)
    sim.thaw("a")
    await sim.sleep(1)
    request.cancel()
    await asyncio.gather(request, return_exceptions=True)
    assert agent.runs == []


@simulated
async def test_a_request_from_a_clock_that_is_behind_is_not_taken_for_expired(sim):
    await start(sim)
    client = await sim.node("client")
    sim.skew_clock("client", -10)
    assert await lines(client, "k", "x", timeout_s=1) == ["x"]


@pytest.mark.parametrize("evidence", [{"missed": 3}, {"failed_probes": 1}])
@simulated
async def test_a_request_is_not_forwarded_to_a_holder_that_may_be_dead(sim, evidence):
    node, service = await start(sim)
    node.transport.subscribe(service.router._subject(7), lambda *_: None)
    announce_other_holder(node, service, **evidence)
    service._drop_all()
    request = asyncio.create_task(lines(node, "k", "x", timeout_s=10))
    await sim.sleep(0.5)
    assert NUMBER not in service.held, "the other copy has not been given up yet"
    assert await request == ["x"]


@simulated
async def test_an_idle_copy_gives_up_a_partition_that_another_copy_has_taken_and_announced(sim):
    node, service = await start(sim)
    await change_record(service, holder="b", epoch=7)
    announce_other_holder(node, service)
    await sim.sleep(0.5)
    assert NUMBER not in service.held


@pytest.mark.parametrize("work", ["event", "request"])
@simulated
async def test_a_copy_that_was_out_of_touch_checks_its_records_before_any_handler(sim, work):
    node, service = await start(sim, agent := Watched())
    await change_record(service, holder="b", epoch=7)
    HeldCall(service._committer, "take")
    service._read_s -= 10
    sending = asyncio.create_task((note if work == "event" else lines)(node, "k", "x"))
    await sim.sleep(0.2)
    assert agent.runs == []
    assert was_logged(sim, "another copy has taken a partition")
    sending.cancel()


@simulated
async def test_a_copy_that_receives_no_heartbeats_takes_no_partition(sim):
    _, service = await start(sim)
    heartbeats = HeldCall(service._heartbeats._reader, "read")
    await sim.sleep(5)
    service._drop_all()
    await sim.sleep(0.5)
    assert not service.held
    heartbeats.release()
    await sim.until(lambda: service.held)


@simulated
async def test_a_copy_takes_no_partition_after_a_type_was_recorded_that_it_has_not_seen_yet(sim):
    _, service = await start(sim)
    await HeldCall(service._heartbeats._reader, "read").reached()
    await service._store.write([Put("types", EntityTypes(types=["journal.New"]).SerializeToString())])
    await change_record(service, holder="", epoch=7)
    service._drop_all()
    await sim.sleep(0.5)
    assert (await read_record(service)).epoch == 7


@simulated
async def test_an_older_release_does_not_add_its_types_to_those_of_a_newer_release(sim):
    _, service = await start(sim)
    await service._store.write([Put("types", EntityTypes(types=["journal.New"]).SerializeToString())])
    await service.types.register()
    assert list(service.types.recorded) == ["journal.New"]


@simulated
async def test_a_partition_that_is_released_during_a_commit_is_stored_as_released(sim):
    node, service = await start(sim)
    commit = HeldCall(service._store, "write", changes_a_key)
    await note(node, "k", "x")
    await commit.reached()
    HeldCall(service._committer, "take")
    service._hand_over(service.held[NUMBER])
    commit.release()
    await sim.sleep(0.5)
    assert (await read_record(service)).holder == ""


@simulated
async def test_a_key_does_not_run_far_ahead_of_its_commits(sim, monkeypatch):
    monkeypatch.setattr(_machine, "MAX_OUTCOMES", 1)
    node, service = await start(sim, agent := Watched())
    commit = HeldCall(service._store, "write", changes_a_key)
    for text in "wxyz":
        await note(node, "k", text)
    await sim.sleep(0.1)
    assert 1 <= len(agent.runs) <= 2
    commit.release()
    assert await lines(node, "k") == list("wxyz")


@simulated
async def test_a_key_with_uncommitted_changes_is_not_loaded_from_the_bucket_again(sim, monkeypatch):
    monkeypatch.setattr(_entry_cache, "CACHED_KEYS", 0)
    node, service = await start(sim)
    commit = HeldCall(service._store, "write", changes_a_key)
    for text in "xy":
        await note(node, "k", text)
        await sim.sleep(0.1)
    commit.release()
    assert await lines(node, "k") == ["x", "y"]


@simulated
async def test_a_result_without_room_waits_until_its_partition_is_lost(sim):
    node, service = await start(sim)
    fill_bucket(service)
    await note(node, "k", "x")
    await sim.sleep(1.5)
    for key, text in [("k", ""), (NEIGHBOR, "growth")]:
        with pytest.raises(StorageFull):
            await lines(node, key, text)
    assert await lines(node, NEIGHBOR) == []
    service._drop_all()
    assert not service.transactions.bucket_room.waiting


@simulated
async def test_an_entity_does_not_start_at_a_second_site(sim):
    node, service = await start(sim)
    await node.transport.purge(service._store.bucket.name, ">")
    await service._store._check_home("north")
    with pytest.raises(ConfigurationError, match="is 'north', but this node is at 'south'"):
        await service._store._check_home("south")


@simulated
async def test_a_new_release_takes_no_partition_while_an_older_copy_holds_one(sim):
    node, service = await start(sim)
    older = EntityPartition(epoch=7, types=["journal.Note"])
    await service._store.write([Put(record_key(NUMBER), older.SerializeToString())])
    announce_other_holder(node, service)
    service._drop_all()
    service._upgraded = False
    await sim.sleep(0.5)
    assert not service.held
    await sim.until(lambda: service.held, every_s=0.5)

"""Full buckets and growing records on real servers with identities."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from agentbus import StreamLimits
from agentbus._support._storage_defaults import default
from agentbus._turns import _journal_sweeper
from agentbus.errors import StorageFull
from agentbus.messaging._durable import _durable_streams
from agentbus.messaging._durable._durable_streams import seen_spec
from agentbus.security.enroller import _replay_record_room, _stream_specs
from agentbus.security.enroller._replay_record_room import make_room_for_records
from agentbus.storage import Bucket
from harness.waiting import poll_until
from tests.cli.commands import agentbus
from tests.entities.test_full_bucket import Shelf, look, overfill
from tests.storage.test_full_bucket import SIZE, Leader, Ping, fill
from tests.storage.turns.test_journal_room import ask, press

pytestmark = pytest.mark.slow


async def limit_of(node, stream):
    return (await node.transport.stream_state(stream)).limits.max_bytes


async def test_the_enroller_enlarges_the_records_against_replays(world, monkeypatch):
    monkeypatch.setattr(_durable_streams, "SEEN_BYTES", 10_000)
    async with world.enroller(), world.node("admin", role="operator") as admin, world.node("a") as node:

        async def has_grown():
            return await limit_of(admin, node.streams.seen) == 20_000

        await node.transport.store("plant.seen.a.page", bytes(6000), message_id="1")
        await poll_until(has_grown, timeout_s=60)


@pytest.mark.parametrize(("limit", "by_command"), [(10_000, True), (12_000, False), (8000, False)])
async def test_the_records_against_replays_keep_a_users_limit(world, monkeypatch, limit, by_command):
    monkeypatch.setattr(_durable_streams, "SEEN_BYTES", 10_000)
    chosen = replace(seen_spec("plant", 1), limits=StreamLimits(max_bytes=limit), shrink=True)
    async with world.enroller(), world.node("admin", role="operator") as admin, world.node("a") as node:
        if by_command:
            await agentbus("cluster", str(world.realm.folder), "--max-bytes", f"seen={limit}")
        else:
            await admin.transport.ensure_stream(chosen)
        await node.transport.store("plant.seen.a.page", bytes(7000), message_id="1")
        await make_room_for_records(admin.transport, world.realm.state)
        assert await limit_of(admin, chosen.name) == limit


async def test_an_entitys_bucket_grows_until_a_user_sets_its_limit(worlds, monkeypatch):
    monkeypatch.setattr(_stream_specs, "ENTITY_BYTES", default(100_000))
    monkeypatch.setattr(_replay_record_room, "ENTITY_BYTES", default(100_000))
    world = worlds(entities=("shelf",))
    async with world.enroller():
        pass
    async with world.node("admin", role="operator") as admin, world.node("a", names=("shelf",)) as node:
        bucket = await Bucket.open(node, "entity-shelf")
        for key, limit in (("a", 100_000), ("b", 200_000), ("c", 400_000)):
            await bucket.put(key, bytes(40_000))
            await make_room_for_records(admin.transport, world.realm.state)
            assert await limit_of(admin, bucket.stream) == limit
        await Bucket.open(admin, "entity-shelf", max_bytes=500_000)
        await bucket.put("d", bytes(200_000))
        await make_room_for_records(admin.transport, world.realm.state)
        assert await limit_of(admin, bucket.stream) == 500_000


@pytest.mark.parametrize(("rooms", "limit"), [({}, 200_000), ({"checkpoints": 100_000}, 100_000)])
async def test_the_bucket_of_the_journals_grows_unless_the_realm_sets_its_size(worlds, monkeypatch, rooms, limit):
    monkeypatch.setattr(_replay_record_room, "BUCKET_BYTES", 100_000)
    world = worlds(rooms=rooms)
    async with world.enroller():
        pass
    async with world.node("admin", role="operator") as admin, world.node("a") as node:
        await Bucket.open(admin, "checkpoints", max_bytes=100_000, shrink=True)
        bucket = await Bucket.open(node, "checkpoints")
        await bucket.put("shop.ballast", bytes(60_000))
        await make_room_for_records(admin.transport, world.realm.state)
        assert await limit_of(admin, bucket.stream) == limit


@pytest.mark.parametrize("servers", [1, pytest.param(3, marks=pytest.mark.extended)])
async def test_a_host_with_the_least_rights_removes_old_journals(worlds, monkeypatch, servers):
    world = worlds(servers=servers)
    async with world.enroller(), world.node("a", {"press": press()}, names=("press",)) as node:
        await ask(node)
        bucket = await Bucket.open(node, "checkpoints")
        await _journal_sweeper.JournalSweeper(node.bus, "press").sweep(bucket)
        assert await bucket.keys("press.turns.>")
        monkeypatch.setattr(_journal_sweeper, "ENDED_S", 0.0)
        await _journal_sweeper.JournalSweeper(node.bus, "press").sweep(bucket)
        assert not await bucket.keys("press.turns.>")


@pytest.mark.extended
async def test_full_buckets_of_a_cluster_permit_leases_reads_and_deletions(worlds):
    world = worlds(servers=3, entities=("shelf",), rooms={"checkpoints": SIZE, "shelf": Shelf.max_bytes})
    async with world.enroller(), world.node("a", {"shelf": Shelf([])}, names=("shelf", "shop")) as node:
        bucket = await Bucket.open(node, "checkpoints")
        keys = await fill(bucket)
        async with world.node("b", {"leader": Leader()}):
            stored, waiting = await overfill(node)
            assert (await node.request(Ping(), Ping, to="leader", timeout_s=60)).node == "b"
        await asyncio.gather(*map(bucket.delete, keys[::2]), *map(bucket.purge, keys[1::2]))
        await bucket.put("shop.new", bytes(10_000))
        for key in stored:
            assert await look(node, key, remove=True) == 4000

        async def all_applied():
            with suppress(StorageFull):
                return {await look(node, key) for key in waiting} == {4000}

        await poll_until(all_applied, timeout_s=60)

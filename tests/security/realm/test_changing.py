"""A realm that is changed after it was made: its buckets, jobs and ledgers, and one server that becomes three."""

from __future__ import annotations

import asyncio
import socket
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Node
from agentbus.errors import AgentBusError, AgentStopped, ConfigurationError, Refused, StorageFailed, Unauthorized
from agentbus.security.realm import _stream_migration_to_cluster as growing
from agentbus.security.realm._creation import create
from agentbus.security.realm._operator_folder import RealmFolder
from agentbus.security.realm._permissions import Layout, beside, permissions, without
from agentbus.security.realm._server_push_and_drift import delete_data, push
from agentbus.security.realm._stream_migration_to_cluster import grow
from agentbus.storage import Bucket
from agentbus.transports.nats._snapshots import request
from agentbus.transports.nats._transport import NatsTransport
from harness.nats_server import NatsServer, free_port
from harness.realm_servers import Worker, World, Worlds
from tests.cli.commands import agentbus
from tests.transports.nats_world import until

from .test_renewal import joined

LAYOUT = Layout(realm="plant", buckets={"plans": ("{agent}.>",)}, jobs=("mill",), escrows=("bank",))


def test_what_is_added_and_withdrawn() -> None:
    more = beside(LAYOUT, buckets={"plans": (">",), "notes": (">",)}, jobs=("press",), rooms={"bank": 1 << 30})
    assert dict(more.buckets) == {"plans": ("{agent}.>", ">"), "notes": (">",)}
    assert (more.jobs, dict(more.rooms)) == (("mill", "press"), {"bank": 1 << 30})
    less = without(more, buckets=("plans",), jobs=("mill",), escrows=("bank",))
    assert (list(less.buckets), less.jobs, less.escrows, dict(less.rooms)) == (["notes"], ("press",), (), {})
    assert (less.former_jobs, less.former_escrows) == (("mill",), ("bank",))
    assert beside(less, jobs=("mill",)).former_jobs == ()


def test_a_withdrawn_ledgers_name_may_be_a_buckets() -> None:
    gone = without(LAYOUT, escrows=("bank",))
    assert "$KV.plant_escrow-bank.>" in permissions(gone)["agent"].mute
    assert "$KV.plant_escrow-bank.>" not in permissions(beside(gone, buckets={"escrow-bank": (">",)}))["agent"].mute


@pytest.mark.parametrize(
    ("gone", "why"),
    [
        ({"buckets": ("x",)}, "no bucket 'x'. The realm has: plans"),
        ({"jobs": ("x",)}, "no job 'x'. The realm has: mill"),
        ({"escrows": ("plans",)}, "no escrow ledger 'plans'. The realm has: bank"),
    ],
)
def test_what_is_not_there_is_not_withdrawn(gone: dict[str, Any], why: str) -> None:
    with pytest.raises(ConfigurationError, match=why):
        without(LAYOUT, **gone)


async def changed(world: World, layout: Layout) -> None:
    now_s = int(time.time())
    await push(world.realm, world.realm.change(layout, now_s), now_s)


async def writes(world: World, bucket: str, key: str, **identity: Any) -> bool:
    """Whether a node of that identity may write a key."""
    async with world.node("writer", **identity) as node:
        opened = await Bucket.open(node.transport, bucket, realm="plant", timeout_s=2.0)
        try:
            await opened.put(key, b"x")
        except Unauthorized:
            return False
        return True


@pytest.mark.slow
async def test_a_bucket_is_there_as_soon_as_it_was_added_and_its_data_stays_when_it_is_withdrawn(world: World) -> None:
    async with world.enroller() as enroller:
        layout = world.realm.state.layout
        await changed(
            world, beside(layout, buckets={"plans": (">",)}, jobs=("mill", "press"), rooms={"plans": 1 << 20})
        )
        await until(lambda: enroller._streams.made == (world.realm.state.layout, 1, False, []), "its stream is made")
        assert await writes(world, "plans", "a")
        assert await writes(world, "shard-mill-leases", "a", jobs=("mill",))
        async with world.node("boss", role="operator") as boss:
            state = await boss.transport.stream_state("KV_plant_plans")  # type: ignore[attr-defined]
            assert (state.messages, state.limits.max_bytes) == (1, 1 << 20)
        held = world.identity("miller", jobs=("mill",))  # enrolled before the job is withdrawn
        await changed(world, without(world.realm.state.layout, buckets=("plans",), jobs=("mill",)))
        assert not await writes(world, "plans", "a")
        async with Node(identity=held) as miller:
            leases = await Bucket.open(miller.transport, "shard-mill-leases", realm="plant", timeout_s=2.0)
            with pytest.raises(Unauthorized):
                await leases.put("a", b"x")
        await changed(world, beside(world.realm.state.layout, buckets={"plans": (">",)}))
        async with world.node("boss", role="operator") as boss:
            state = await boss.transport.stream_state("KV_plant_plans")  # type: ignore[attr-defined]
            assert state.messages == 1, "it was only withdrawn"
    # A running enroller would create the declared bucket again.
    for _ in range(2):  # the second time there is nothing to delete
        await delete_data(world.realm, ["KV_plant_plans"], int(time.time()))
    async with world.node("boss", role="operator") as boss:
        with pytest.raises(AgentBusError, match="not found"):
            await boss.transport.stream_state("KV_plant_plans")  # type: ignore[attr-defined]


@pytest.mark.slow
async def test_no_newcomer_gets_the_name_of_a_ledger_that_was_added_while_the_enroller_runs(world: World) -> None:
    async with world.enroller():
        await joined(world, "early", ("shop",))
        await changed(world, beside(world.realm.state.layout, escrows=("bank",)))
        with pytest.raises(Refused, match="'bank' is reserved"):
            await joined(world, "thief", ("bank",))
        await changed(world, without(world.realm.state.layout, escrows=("bank",)))
        with pytest.raises(Refused, match="'bank' is reserved"):  # it may be added again
            await joined(world, "thief", ("bank",))


async def started(world: World, worker: Worker, stack: AsyncExitStack) -> Node:
    """A node with the worker, as soon as the new cluster has leaders for all that it keeps."""
    while True:
        try:
            return await stack.enter_async_context(world.node("work", {"worker": worker}))
        except AgentStopped, StorageFailed:
            continue  # an attempt takes seconds


@pytest.mark.extended
async def test_one_server_becomes_three_with_all_its_data(worlds: Worlds) -> None:
    world = worlds(buckets={"plans": ("{agent}.>",)})
    first = Worker()
    async with world.enroller(), world.node("source") as source, world.node("work", {"worker": first}) as node:
        for number in range(1, 6):
            await source.publish(Int64Value(value=number), durable=True)
        await until(lambda: first.done == [1, 2, 3, 4, 5], "the first are done")
        plans = await Bucket.open(node.transport, "plans", realm="plant")
        revisions = [await plans.put(f"worker.{number}", b"%d" % number) for number in range(50)]
    async with world.node("source") as source:
        for number in range(6, 9):
            await source.publish(Int64Value(value=number), durable=True)
    with pytest.raises(ConfigurationError, match="stop it first"):
        await grow(world.realm, 3, (), int(time.time()))
    world.stop()
    moved = await grow(world.realm, 3, (), int(time.time()))
    assert {"agentbus_plant_log", "KV_plant_plans"} <= {*moved}
    world.ports = [int(url.rpartition(":")[2]) for url in world.realm.public.urls]
    for number in (1, 2, 3):
        world.start(number)
    again = Worker()
    async with world.enroller(), AsyncExitStack() as stack:
        node = await started(world, again, stack)
        await until(lambda: {6, 7, 8} <= {*again.done}, "what waited is done")
        # Its server was killed, and may have lost the last acknowledgements.
        assert [number for number in again.done if number > 5] == [6, 7, 8]
        plans = await Bucket.open(node.transport, "plans", realm="plant", timeout_s=60.0)
        assert [entry.revision for entry in await plans.entries()] == revisions
        world.stop_one(1)
        await until(lambda: node.transport.connected, "by another server")
        entry = await plans.get("worker.49")
        assert entry is not None
        assert entry.value == b"49"
    with pytest.raises(ConfigurationError, match="Only a single server"):
        await grow(world.realm, 3, (), int(time.time()))


async def _copied(move: growing.MigrationPlan) -> list[str]:
    for folder in move.folders:
        (folder / growing.NEW).mkdir()
        (folder / growing.NEW / "data").write_text("copied")
    return ["plans"]


async def test_a_growth_that_fails_leaves_everything_as_it_was(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = int(time.time())
    realm = create(tmp_path / "realm", LAYOUT, now_s=now_s, port=free_port())
    first, second = realm.server(), realm.server(2)
    (first / "jetstream").mkdir()
    (first / "jetstream" / "data").write_text("kept")
    text = (first / "server.conf").read_text()
    monkeypatch.setattr(growing, "_moved", _copied)

    def full(*_: object) -> str:
        raise ConfigurationError("the disk is full")

    for hosts, why in ((("a", "b"), "2 hosts for 3 servers"), (("a", "b", "c"), "the disk is full")):
        with monkeypatch.context() as patched:
            patched.setattr(RealmFolder, "write", full)
            with pytest.raises(ConfigurationError, match=why):
                await grow(realm, 3, hosts, now_s)
        assert (first / "jetstream" / "data").read_text() == "kept"
        assert (first / "server.conf").read_text() == text
        assert not (first / "jetstream.before").exists()
        assert not (second / "jetstream").exists()
    assert await grow(realm, 3, ("a", "b", "c"), now_s) == ["plans"]
    assert (second / "jetstream" / "data").read_text() == "copied"


def test_data_that_was_written_after_a_broken_move_is_not_replaced_by_the_former(tmp_path: Path) -> None:
    for name in ("jetstream", "jetstream.before"):
        (tmp_path / name).mkdir()
    with pytest.raises(ConfigurationError, match="If no server has run since"):
        growing.put_back([tmp_path])
    (tmp_path / "jetstream").rmdir()
    growing.put_back([tmp_path])
    assert [path.name for path in tmp_path.iterdir()] == ["jetstream"]


@pytest.mark.slow  # Only the slow tests may need Linux.
async def test_a_server_that_listens_elsewhere_still_runs(tmp_path: Path) -> None:
    now_s = int(time.time())
    with socket.create_server(("127.0.0.2", 0)) as running:
        port = running.getsockname()[1]
        realm = create(tmp_path / "realm", LAYOUT, now_s=now_s, port=port, listen="127.0.0.2")
        with pytest.raises(ConfigurationError, match="stop it first"):
            await grow(realm, 3, (), now_s)


async def test_what_nobody_hears_yet_is_sent_again_while_data_is_moved(tmp_path: Path) -> None:
    server = NatsServer(tmp_path)
    server.start()
    transport = NatsTransport(server.url, name="move")
    await transport.connect(timeout_s=30.0)
    try:
        asking = asyncio.ensure_future(request(transport, "chunk", b"x"))
        await asyncio.sleep(0.2)  # the one who restores is not known to this server before
        assert not asking.done(), "that nobody listens is no answer"
        transport.subscribe("chunk", lambda _subject, _body, reply, _headers: transport.send(reply, b'{"kept": 1}'))
        assert await asking == {"kept": 1}
        transport.subscribe("full", lambda _subject, _body, reply, _headers: transport.send(reply, b"-ERR 'disk'"))
        with pytest.raises(StorageFailed, match="disk"):
            await request(transport, "full", b"x")
        with pytest.raises(StorageFailed, match="no answer"):
            await request(transport, "nobody", b"x", timeout_s=0.2)
    finally:
        await transport.close()
        server.stop(kill=True)


async def test_the_command_says_what_it_does_not_understand(world: World) -> None:
    folder = str(world.realm.folder)
    for words, why in {
        (): "nothing to change",
        ("--host", "a"): "--host goes with --cluster",
        ("--cluster", "3", "--job", "x"): "--cluster cannot be combined",
        ("--job", "x", "--delete-data"): "--delete-data goes with --remove-bucket",
        ("--remove-bucket", "a", "--bucket", "a=>", "--delete-data"): "a is removed and added at once",
        ("--room", "checkpoints=much"): "write NAME=SIZE",
        ("--room", "cellar=1GiB"): "no entity, bucket or ledger 'cellar'",
        ("--remove-bucket", "checkpoints", "--delete-data"): "'checkpoints' cannot be removed",
        ("--entity", "orders", "--room", "orders=999GiB"): "no room for KV_plant_entity-orders",
        ("--no-push", *(f"--entity=e{number}" for number in range(200))): "no room for KV_plant_entity-e0",
        ("--cluster", "3"): "stop it first",
    }.items():
        done = await agentbus("realm", "change", folder, *words)
        assert done.status != 0, words
        assert why in done.err


@pytest.mark.slow
async def test_a_change_counts_the_room_of_streams_that_have_grown(world: World) -> None:
    words = ("realm", "change", str(world.realm.folder), "--entity", "orders")
    async with world.node("admin", role="operator") as admin:
        await Bucket.open(admin, "checkpoints", max_bytes=world.realm.state.disk_bytes - (500 << 20))
    assert "no room for KV_plant_entity-orders" in (await agentbus(*words)).err
    assert "orders" not in RealmFolder(world.realm.folder).state.layout.entities


@pytest.mark.slow
async def test_what_could_not_be_deleted_is_still_there_for_the_next_try(world: World) -> None:
    await changed(world, beside(world.realm.state.layout, buckets={"notes": (">",)}))
    words = ("realm", "change", str(world.realm.folder), "--remove-bucket", "notes", "--delete-data")
    world.stop()
    assert (await agentbus(*words)).status != 0
    assert "notes" in RealmFolder(world.realm.folder).state.layout.buckets
    world.start()
    done = await agentbus(*words)
    assert done.status == 0, done.err
    assert "notes" not in RealmFolder(world.realm.folder).state.layout.buckets


@pytest.mark.slow
async def test_the_command_tells_the_servers(world: World) -> None:
    async with world.enroller():
        done = await agentbus("realm", "change", str(world.realm.folder), "--job", "mill", "--room", "checkpoints=1GiB")
        assert done.status == 0, done.err
        assert "plant-1" in done.out
        world.realm = RealmFolder(world.realm.folder)
        assert dict(world.realm.state.layout.rooms) == {"checkpoints": 1 << 30}
        await until_made(world, "KV_plant_shard-mill-leases")


async def until_made(world: World, stream: str) -> None:
    async with world.node("boss", role="operator") as boss:
        state = boss.transport.stream_state  # type: ignore[attr-defined]
        while True:
            try:
                await state(stream)
            except AgentBusError:
                await asyncio.sleep(0.05)
            else:
                return


@pytest.mark.slow
async def test_a_cluster_has_room_for_a_copy_on_each_of_its_servers(worlds: Worlds) -> None:
    """Six jobs reserve more than one server has, as each copy counts."""
    world = worlds(servers=3, jobs=tuple(f"job-{number}" for number in range(6)))
    async with world.enroller():
        await until_made(world, "KV_plant_shard-job-5-leases")

"""A new realm has room for many small entity classes, and an impossible plan is refused."""

import pytest

from agentbus.security.enroller import _replay_record_room
from agentbus.security.enroller._replay_record_room import make_room_for_records
from agentbus.security.realm import RealmFolder
from agentbus.storage import Bucket
from agentbus.transports._extensions import extensions_of
from harness.realm_servers import World
from tests.cli.commands import agentbus
from tests.cli.tabs import Tabs, balance, charge

pytestmark = pytest.mark.slow


async def test_new_realm_holds_100_entities_and_enlarges_the_bucket_that_is_used(tmp_path, monkeypatch):
    world = World(tmp_path / "unused")
    names = ["tabs", *(f"book{number}" for number in range(99))]
    options = [f"--entity={name}" for name in names]
    ended = await agentbus("realm", "init", "realm", "--name=plant", f"--port={world.port}", *options, cwd=tmp_path)
    assert ended.status == 0, ended.err
    world.realm = RealmFolder(tmp_path / "realm")
    world.start()
    try:
        async with (
            world.enroller(),
            world.node("admin", role="operator") as admin,
            world.node("bar", {"tabs": Tabs()}, names=["tabs", *names[-63:]]) as node,
        ):
            await charge(node, "ann", 5)
            assert await balance(node, "ann") == 5
            bucket = await Bucket.open(node, "entity-book98")
            with monkeypatch.context() as patch:
                patch.setattr(_replay_record_room, "FULL_BYTES", 4 << 30)
                for number in range(43):
                    await bucket.put(f"ballast.{number}", bytes(500_000))
                await make_room_for_records(admin.transport, world.realm.state)
                assert (await admin.transport.stream_state(bucket.stream)).limits.max_bytes == 80 << 20
            await extensions_of(admin.transport).stream_sizing("agentbus_plant_log", 256 << 20).raise_default(2 << 30)
            await make_room_for_records(admin.transport, world.realm.state)
            states = [await admin.transport.stream_state(f"KV_plant_entity-{name}") for name in names]
            assert [each.limits.max_bytes >> 20 for each in states] == [80] * 99 + [160]
    finally:
        world.stop()


@pytest.mark.parametrize(("kind", "count", "servers"), [("entity", 200, 1), ("bucket", 60, 3), ("job", 20, 1)])
async def test_realm_init_refuses_a_plan_that_exceeds_the_storage(tmp_path, kind, count, servers):
    options = [f"--{kind}=n{number}" for number in range(count)]
    ended = await agentbus("realm", "init", "realm", f"--cluster={servers}", *options, cwd=tmp_path)
    assert ended.status != 0
    assert "on a server that has 16,384 MiB" in ended.err
    assert ("There is room for 177 entities" in ended.err) == (kind == "entity")
    assert not (tmp_path / "realm").exists()

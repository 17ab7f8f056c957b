"""Errors in a realm with identities name their cause, and a remedy that applies to it."""

import shutil
import time
from unittest.mock import AsyncMock, Mock

import pytest

from agentbus._inspection._replica_damage import ReplicaDamage
from agentbus.cli.commands._realm import _server_sync
from agentbus.errors import StorageFailed, Unauthorized
from agentbus.security.realm import Layout, _server_push_and_drift, create
from agentbus.transports.nats._jetstream import JetStream
from agentbus.transports.nats._jetstream_api_requests import ApiOutcome, ApiReply
from tests.cli.commands import agentbus


@pytest.mark.slow
async def test_a_limited_member_is_advised_to_use_an_operator(world, tmp_path):
    world.credentials("kiosk").save(tmp_path / "kiosk.id")
    async with world.enroller(), world.node("till", names=()) as till:
        with pytest.raises(Unauthorized) as refused:
            await till.dead_letters.ls()
    listed = await agentbus("entity", "ls", f"--identity={tmp_path / 'kiosk.id'}")
    for text in (str(refused.value), listed.err):
        assert "Use an operator's identity" in text
        assert "--bucket" not in text
        assert ".:" not in text


@pytest.mark.extended
async def test_the_restored_data_of_a_removed_entity_is_explained_and_can_be_deleted(world, tmp_path):
    async def run(*words, fails=False):
        ended = await agentbus(*words)
        assert bool(ended.status) == fails, ended.err
        return ended.err

    folder, file = str(world.realm.folder), str(tmp_path / "backup")
    add = "realm", "change", folder, "--entity", "orders"
    remove = "realm", "change", folder, "--remove-entity", "orders", "--delete-data"
    show = "entity", "show", "orders", "k", f"--identity={tmp_path / 'desk.id'}"
    world.credentials("desk", "operator").save(tmp_path / "desk.id")
    await run(*add)
    async with world.enroller(), world.node("shop", names=("orders",)) as shop:
        await shop.transport.store("$KV.plant_entity-orders.probe", b"x", message_id="probe")
        await run("backup", file, "--realm-dir", folder)
    await run(*remove)
    world.stop()
    shutil.rmtree(world.realm.server() / "jetstream")
    world.start()
    assert "these restored streams: KV_plant_entity-orders. " in await run("restore", file, "--realm-dir", folder)
    assert "add it again with agentbus realm change" in await run("backup", file, "--realm-dir", folder)
    assert "--entity orders" in await run(*show, fails=True)
    assert "--entity orders" in await run(*remove, fails=True)
    await run(*add)
    assert "has no key 'k'" in await run(*show, fails=True)
    await run(*remove)
    assert "has no entity" in await run(*show, fails=True)


def test_an_unreadable_stream_is_reported_with_a_remedy():
    damage = ReplicaDamage(Mock())
    damage.denied.add("KV_plant_entity-orders")
    assert "add it again with agentbus realm change" in next(damage.notes())


def test_a_silent_server_is_not_reported_as_stopped(tmp_path, monkeypatch, capsys):
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=int(time.time()), servers=3)
    monkeypatch.setattr(_server_push_and_drift, "push", AsyncMock(return_value=["plant-1"]))
    monkeypatch.setattr(_server_sync, "configure_logs", Mock())
    _server_sync.pushed(realm, "", 0, share=False)
    text = capsys.readouterr().err
    assert "did not answer in time: plant-2, plant-3." in text
    assert "receive the change from the other servers" in text
    assert "realm push" not in text


@pytest.mark.slow
async def test_an_operator_with_a_slow_clock_is_advised_to_check_it(world):
    with pytest.raises(Unauthorized, match="clock") as refused:
        await _server_push_and_drift.take_over(world.realm, int(time.time()) - 600)
    assert "identity enroll" not in str(refused.value)


@pytest.mark.parametrize(
    ("clustered", "makes_streams", "domain", "expected"),
    [
        (True, False, "", {"electing", "enroller"}),
        (False, True, "", {"ensure_stream"}),
        (False, False, "north", {"enroller", "site add"}),
    ],
)
async def test_the_advice_for_a_silent_stream_fits_the_deployment(clustered, makes_streams, domain, expected):
    wire = Mock(clustered=clustered, makes_streams=makes_streams, domain=domain, uplink_hint="")
    with pytest.raises(StorageFailed) as failed:
        await JetStream(wire, Mock()).tried("a", b"", None, "not stored", 0, ApiReply(ApiOutcome.NO_RESPONDERS))
    advice = ("electing", "enroller", "ensure_stream", "site add")
    assert {each for each in advice if each in str(failed.value)} == expected

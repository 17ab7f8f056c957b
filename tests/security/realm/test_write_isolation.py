"""A member's write affects only its own subject. With ``-s``, each matrix prints its number of combinations.

These tests check a guarantee of SECURITY.md: a member cannot change data outside the subjects that it may write. NATS
permissions check only the subject of a write, so the tests try each header and each JetStream API subject on each kind
of stream.
"""

from __future__ import annotations

import time
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest

from agentbus import Node
from agentbus.errors import StorageFailed, Unauthorized
from agentbus.security.realm import _site_folders
from agentbus.security.realm._permissions import Permissions
from agentbus.storage import Bucket
from agentbus.storage._backup._file import SavedMessage
from agentbus.storage._backup._restoring import _replay_headers
from agentbus.transports.nats._snapshots import call
from harness.nats_server import NatsServer
from harness.site_network import SiteNetwork
from harness.waiting import poll_until
from tests.cli.commands import agentbus
from tests.cli.test_doctor import doctor

from .write_matrix import CHECKPOINTS, MEMBER, OWNER, allow_rollups, run_matrix, store_records, targets, with_rollups

LOG, SEEN = "agentbus_plant_log", "agentbus_plant_seen"


@asynccontextmanager
async def connected(identity, url=None):
    transport = identity.connection(url)
    await transport.connect(timeout_s=60)
    try:
        yield transport
    finally:
        await transport.close()


async def has_epoch(desk):
    with suppress(StorageFailed):  # The enroller creates the stream in the background.
        return await desk.last("agentbus_plant_epochs", ">") is not None
    return False


async def harm_in(world, rollups=()):
    identities = world.identity("desk", "operator"), world.identity("office", **OWNER), world.identity("shop", **MEMBER)
    async with connected(identities[0]) as desk, connected(identities[1]) as office, connected(identities[2]) as shop:
        async with world.enroller():
            await poll_until(lambda: has_epoch(desk))
        for stream in rollups:
            await allow_rollups(desk, stream)
        await store_records(office, await targets(desk))
        return await run_matrix(shop, desk)


@pytest.mark.extended
@pytest.mark.parametrize("servers", [1, 3])
async def test_matrix_changes_no_record_of_another_member(worlds, servers):
    world = worlds(servers=servers, jobs=("press", "mill"), escrows=("bank",), entities=("till",))
    assert await harm_in(world) == set()


@pytest.mark.slow
async def test_direct_gets_are_neither_enabled_nor_allowed(world):
    """Their replies would carry a member's own body to any subject, such as another node's inbox for the broker."""
    async with (
        world.enroller(),
        connected(world.identity("desk", "operator")) as desk,
        connected(world.identity("shop")) as shop,
    ):
        config = (await call(desk, f"STREAM.INFO.{SEEN}"))["config"]
        assert not config["allow_direct"]
        await call(desk, f"STREAM.UPDATE.{SEEN}", {**config, "allow_direct": True})
        with pytest.raises(Unauthorized):
            await call(shop, f"DIRECT.GET.{SEEN}", {"seq": 1})


@pytest.mark.extended
async def test_matrix_notices_a_stream_with_rollups(worlds):
    harm = await harm_in(worlds(jobs=("press", "mill")), rollups=[SEEN])
    assert harm == {(SEEN, "single with {'Nats-Rollup': 'all'}")}


@pytest.mark.extended
@pytest.mark.timeout(400)
async def test_matrix_with_a_site_changes_no_record_of_another_member(tmp_path):
    options = ("--job", "press", "--job", "mill", "--escrow", "bank", "--entity", "till")
    async with (
        SiteNetwork(tmp_path, secure=True, realm="plant", realm_options=options) as network,
        network.connection("hub") as hub,
        network.connection("north") as north,
    ):
        await poll_until(lambda: hub.last("agentbus_plant_epochs", ">"))
        await network.enroller.stop()
        for desk in (hub, north):
            async with connected(network.identity("office", **OWNER), network.url(desk.domain)) as office:
                await store_records(office, await targets(desk))
            for copy in (LOG, "agentbus_plant_content"):
                await poll_until(partial(desk.last, copy, ">"))
        async with connected(network.identity("shop", **MEMBER), network.url("hub")) as shop:
            assert await run_matrix(shop, hub) == set()
            assert await run_matrix(shop, north) == set()
        async with connected(network.identity("shop", **MEMBER), network.url("north")) as shop:
            assert await run_matrix(shop, north) == set()
            assert await run_matrix(shop, hub) == set()


@pytest.mark.extended
async def test_doctor_reports_rollups_until_an_enroller_starts(world, tmp_path):
    async def reported(*words):
        return {
            each["problem"].split()[1]: each["remedy"] for each in await doctor(*words) if "rollups" in each["problem"]
        }

    gateway, history = "KV_plant_agentbus-gateway", "agentbus_plant_history"
    world.credentials("admin", "operator").save(tmp_path / "admin.id")
    async with connected(world.identity("desk", "operator")) as desk:
        async with world.enroller():
            assert await with_rollups(desk) == set()
        await allow_rollups(desk, gateway)
        await allow_rollups(desk, CHECKPOINTS, subject_delete_marker_ttl=10**9)
        await allow_rollups(desk, history, allow_msg_schedules=True)
        assert (await reported(world.realm.folder)).keys() == {gateway, CHECKPOINTS, history}
        async with world.enroller():
            remedies = await reported("--identity", tmp_path / "admin.id")
        assert remedies.keys() == {history}
        assert "allow_msg_schedules" in remedies[history]


@pytest.mark.extended
async def test_an_older_site_loses_its_rollups_and_doctor_names_its_credentials(tmp_path, monkeypatch):
    def older_links(realm, site, current=_site_folders.link_permissions):
        links = current(realm, site)
        subscribe = (*links["users"].subscribe, f"$JS.{site}.API.STREAM.>")
        return {**links, "users": Permissions(publish=links["users"].publish, subscribe=subscribe)}

    async def problems():
        return " ".join(each["problem"] for each in await doctor(tmp_path))

    monkeypatch.setattr(_site_folders, "link_permissions", older_links)
    async with (
        SiteNetwork(tmp_path, secure=True, realm="plant") as network,
        network.connection("hub") as hub,
        network.connection("north") as north,
    ):
        await network.enroller.stop()
        for desk in (hub, north):
            await allow_rollups(desk, "agentbus_plant_content_out")
        assert (await agentbus("realm", "push", str(tmp_path))).status == 0
        assert await with_rollups(hub) == await with_rollups(north) == set()
        await allow_rollups(north, CHECKPOINTS)
        found = await problems()
        assert f"Stream {CHECKPOINTS} at site north allows rollups" in found
        assert "Site north has outdated credentials" in found
        monkeypatch.undo()
        await network.add("north", "--update")
        assert "outdated credentials" not in await problems()
        assert await with_rollups(hub) == set()


@pytest.mark.slow
async def test_a_new_site_has_no_rollups_before_its_first_uplink(tmp_path):
    async with SiteNetwork(tmp_path, sites=(), secure=True, realm="plant") as network:
        await network.add("north")
        network.uplinks["north"].cut()
        await network.start("north")
        async with network.connection("north") as north:
            assert await with_rollups(north) == set()


async def test_buckets_without_identities_still_allow_the_purge_of_other_clients(tmp_path):
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url) as node:
            await Bucket.open(node.transport, "notes", realm="plant")
            assert await with_rollups(node.transport) == {"KV_plant_notes"}
    finally:
        server.kill()


@pytest.mark.parametrize(
    "header",
    [
        {"Nats-Rollup": "all"},
        {"Nats-Trace-Dest": "$KV.plant_checkpoints.till.state"},
        {"Nats-TTL": "soon"},
        {"a b": "c"},
    ],
)
def test_restore_does_not_repeat_a_header_that_the_server_had_ignored(header):
    change = SavedMessage(1, time.time(), "$KV.plant_checkpoints.greeter.x", {"KV-Operation": "DEL", **header}, b"")
    assert _replay_headers(change, {"allow_msg_ttl": True}) == {"KV-Operation": "DEL"}


@pytest.mark.parametrize(("ttl", "left"), [("90s", "1s"), ("1h0m0s", "1s"), ("90", "1s"), ("never", "never")])
def test_restore_keeps_the_expiry_of_each_form_of_ttl(ttl, left):
    change = SavedMessage(1, 0.0, "$KV.plant_checkpoints.greeter.x", {"Nats-TTL": ttl}, b"")
    assert _replay_headers(change, {"allow_msg_ttl": True}) == {"Nats-TTL": left}

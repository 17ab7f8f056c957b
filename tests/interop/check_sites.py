"""A hub and its sites with real servers and broken uplinks: the commands, healing and identities."""

import asyncio
import json
import shutil
import time
from collections import Counter

import pytest

from agentbus import Node
from agentbus.errors import ConfigurationError, NotConnected, Refused, StorageFailed
from agentbus.healing import Healer, HealingConfig
from agentbus.membership import Membership, local
from agentbus.security import Credentials, Identity
from agentbus.storage import Bucket
from bench.site_network import SiteNetwork, until
from bench.sites import Books, Outage, Sale, outage, revocation, sell

DAY_S = 86400


async def listed(network, place, capsys):
    """Return the records of `agentbus site ls` at a place, by site."""
    who = ("--realm", network.realm)
    if network.secure:
        network.identity("lister", role="operator")
        who = ("--identity", network.folder / "lister.id")
    capsys.readouterr()
    await network.command("site", "ls", "--url", network.url(place), *who, "--json")
    return {record["site"]: record for record in map(json.loads, capsys.readouterr().out.splitlines())}


async def test_outages_lose_no_event_and_repeat_none():
    results = await asyncio.gather(
        outage("cut", down_s=3, at_site=200),
        outage("silent", down_s=12, at_site=200),
        outage("cut", secure=True, down_s=3, at_site=200),
        outage("killed", down_s=12, at_site=200),
    )
    assert results == [Outage(200, 0, 0, each.catch_up_s) for each in results]


async def test_a_revocation_arrives_after_the_outage_and_the_command_names_the_site(capsys):
    await revocation("cut", down_s=1)
    assert "have not received the revocation yet: north" in capsys.readouterr().err


@pytest.mark.parametrize("secure", [False, True])
async def test_ls_counts_waiting_events_and_rm_refuses_to_abandon_them(tmp_path, capsys, secure):
    hub = Counter()
    async with (
        SiteNetwork(tmp_path, secure=secure) as network,
        network.node("hub", "office", agents=[Books(hub)]),
        network.node("north", "till") as till,
    ):

        async def idle():
            north = (await listed(network, "hub", capsys))["north"]
            return (north["link"], north["waiting_at_site"], north["waiting_at_hub"]) == ("up", 0, 0)

        await until(idle)
        network.uplinks["north"].cut()
        await network.linked("north", up=False)
        await sell(till, "sale", 7)
        north = (await listed(network, "north", capsys))["north"]
        assert (north["link"], north["waiting_at_site"], north["waiting_at_hub"]) == ("down", 7, None)
        assert north["last_contact"]
        with pytest.raises(Refused, match="--force"):
            await network.command("site", "rm", tmp_path, "north")
        network.uplinks["north"].restore()
        await until(lambda: len(hub) == 7)
        await until(idle)
        await network.command("site", "rm", tmp_path, "north")
        assert await listed(network, "hub", capsys) == {}
        if secure:
            await network.linked("north", up=False)


async def test_add_while_the_hub_is_down_is_completed_by_running_it_again(tmp_path):
    hub = Counter()
    async with SiteNetwork(tmp_path, sites=()) as network:
        network.kill("hub")
        with pytest.raises(NotConnected, match="agentbus site add"):
            await network.add("north")
        await network.start("north")
        async with network.node("north", "till") as till:
            await sell(till, "early", 3)
        await network.start("hub")
        await network.linked("north")
        await network.add("north")
        async with network.node("hub", "office", agents=[Books(hub)]):
            await until(lambda: len(hub) == 3)
        with pytest.raises(ConfigurationError, match="exists already"):
            await network.add("north")


async def test_a_secure_site_works_before_its_first_uplink_and_after_a_lost_disk(tmp_path):
    site, hub = Counter(), Counter()
    async with (
        SiteNetwork(tmp_path, sites=(), secure=True) as network,
        network.node("hub", "office", agents=[Books(hub)]),
    ):
        await network.add("north")
        network.uplinks["north"].cut()
        await network.start("north")
        async with network.node("north", "till", agents=[Books(site)]) as till:
            await sell(till, "first", 3)
            await until(lambda: len(site) == 3)
        network.uplinks["north"].restore()
        await until(lambda: len(hub) == 3)

        network.kill("north")
        shutil.rmtree(network.home("north") / "jetstream")
        await network.start("north")
        async with network.connection("north") as transport:
            await until(lambda: transport.stream_layout("agentbus_default_epochs"))
        async with network.node("north", "till-2") as till:
            await sell(till, "second", 2)
            await until(lambda: len(hub) == 5)


async def test_identities_at_a_site(tmp_path, capsys):
    options = ("--bucket", "seats=>", "--bucket", "till=>")
    async with SiteNetwork(tmp_path, sites=(), secure=True, realm_options=options) as network:
        await network.add("north", "--alone", "3d", "--bucket", "till")
        await network.start("north")
        await network.linked("north")
        expired = network.identity("sleeper", valid_s=1)
        identity = network.identity("till")
        async with Node(network.url("north"), identity=identity) as till, network.node("hub", "office") as office:
            # The node obtains the site's reserve at once, and renews before it touches the reserve.
            await until(lambda: identity.renewals)
            enrolled = Credentials.load(tmp_path / "till.id").enrolled
            assert enrolled.expires_s - enrolled.issued_s == 3 * DAY_S + 3600
            assert enrolled.expires_s - identity._renewal.due_s() > 3 * DAY_S
            # The mirror brings a voter set that is newer than the enrolment.
            network.identity("latecomer")
            await until(lambda: identity.electorate.votes("latecomer"))
            # The hub's buckets are reachable, and the site has its own bucket.
            await (await Bucket.open(till.transport, "seats", realm="default")).create("a1", b"Ada")
            assert (await (await Bucket.open(office.transport, "seats", realm="default")).get("a1")).value == b"Ada"
            await (await Bucket.open(till.transport, "till", realm="default", site="north")).create("cash", b"5")

            capsys.readouterr()
            await network.command("identity", "revoke", "till", "--realm-dir", tmp_path, "--json")
            assert json.loads(capsys.readouterr().out)["sites_waiting"] == []
            await until(lambda: not till.transport.connected)

        await until(lambda: expired.credentials.enrolled.expires_s < time.time())
        dialled = []

        def wire(url, **settings):
            dialled.append(url)
            return type(till.transport)(url, **settings)

        returning = Identity.load(tmp_path / "sleeper.id", wire=wire)
        async with Node(network.url("north"), identity=returning):
            assert set(dialled) == {network.url("north")}
            assert returning.credentials.enrolled.expires_s > time.time() + 3 * DAY_S


async def test_the_uplink_limits_even_an_operator_at_a_site(tmp_path):
    async with (
        SiteNetwork(tmp_path, ["north", "south"], secure=True) as network,
        network.node("hub", "office") as office,
        network.connection("north") as north,
    ):
        await office.publish(Sale(key="price"), durable=True)
        hub, south = north.in_domain("hub"), north.in_domain("south")
        assert await hub.last("KV_default_checkpoints", "$KV.default_checkpoints.none") is None
        results = await asyncio.gather(
            *(hub.last(f"agentbus_default_{kind}", "default.>", timeout_s=2) for kind in ("log", "dead", "history")),
            hub.purge("agentbus_default_log", "default.log.>", timeout_s=2),
            hub.purge("KV_default_checkpoints", "$KV.>", timeout_s=2),
            hub.delete_message("agentbus_default_log", 1, timeout_s=2),
            south.stream_layout("agentbus_default_out", timeout_s=2),
            return_exceptions=True,
        )
        assert [isinstance(result, StorageFailed) for result in results] == [True] * 7, results
        assert (await office.transport.stream_state("agentbus_default_log")).messages == 1


async def test_healers_rehost_only_within_their_site(tmp_path):
    taken = []

    def node(place, name):
        healer = Healer(config=HealingConfig.local(faulty=0), on_rehost=lambda _, of, why: taken.append((name, of)))
        return network.node(place, name, agents=[Membership(local()), healer])

    async with (
        SiteNetwork(tmp_path) as network,
        node("hub", "office-1") as office,
        node("hub", "office-2"),
        node("north", "till-1") as till,
        node("north", "till-2"),
    ):

        def sites(seen_by):
            return {peer.node: peer.site for peer in seen_by.peers.alive()}

        everybody = {"office-1": "hub", "office-2": "hub", "till-1": "north", "till-2": "north"}
        await until(lambda: sites(office) == sites(till) == everybody)
        network.uplinks["north"].cut()
        await until(lambda: {*sites(office).values()} == {"hub"} and {*sites(till).values()} == {"north"})
        await asyncio.sleep(2.0)
    assert [(by, of) for by, of in taken if everybody[by] != everybody[of]] == []

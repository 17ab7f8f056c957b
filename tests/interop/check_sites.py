"""A hub and its sites with real servers and broken uplinks: the commands, healing and identities.

The scenarios mostly wait for nats-server to retry a source, so they all run at the same time.
"""

import asyncio
import json
import shutil
import sys
import time
from collections import Counter
from functools import partial

import pytest

from agentbus._inspection._uplinks import uplink_status
from agentbus.errors import ConfigurationError, NotConnected, Refused, StorageFailed
from agentbus.healing import Healer, HealingConfig
from agentbus.membership import Membership, local
from agentbus.messaging._sites._site_placement import Placement
from agentbus.security import Credentials, Identity
from agentbus.security.realm import RealmFolder
from agentbus.security.realm._server_push_and_drift import connect_as
from agentbus.storage import Bucket
from harness.machine_fleet import Fleet
from harness.nats_server import binary, free_cluster_port, free_port
from harness.site_network import PatientNode, SiteNetwork
from harness.waiting import poll_until
from tests.entities.journal import Journal, lines, note, published
from tests.interop.site_outages import Books, Outage, Sale, outage, sell

DAY_S = 86400


async def agentbus(*words):
    """Run a command in a process of its own, and return its JSON records."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "agentbus", *map(str, words), "--json", stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    assert process.returncode == 0
    return [json.loads(line) for line in output.splitlines()]


async def listed(network, place):
    """Return the records of `agentbus site ls` at a place, by site."""
    who = ("--realm", network.realm)
    if network.secure:
        network.identity("lister", role="operator")
        who = ("--identity", network.folder / "lister.id")
    return {record["site"]: record for record in await agentbus("site", "ls", "--url", network.url(place), *who)}


async def an_outage_loses_no_event_and_repeats_none(_, *, kind, secure=False):
    result = await outage(kind, secure=secure, down_s=12, at_site=200)
    assert result == Outage(200, 0, 0, result.catch_up_s)


async def an_entity_has_one_home_among_the_sites(tmp_path):
    async with (
        SiteNetwork(tmp_path) as network,
        network.node("hub", "client") as client,
        network.node("north", "a", agents=[Journal()]) as home,
    ):
        with pytest.raises(ConfigurationError, match="is 'north'"):
            await client.add(Journal())
        await note(client, "k", "x", remind_s=0.1)

        async def arrived():
            return await published(client) == {"k": ["x", "ring x"]}

        await poll_until(arrived)
        assert await lines(client, "k") == ["x", "ring x"]
        network.uplinks["north"].cut()
        await home.remove("journal")
        await home.add(Journal())
        assert await lines(home, "k", "offline") == ["x", "ring x", "offline"]


async def is_up(transport, place, other, realm="default"):
    return (await uplink_status(transport, realm, Placement(place), other)).link == "up"


async def revoke_names_an_offline_site_which_follows_later(tmp_path):
    async with SiteNetwork(tmp_path, secure=True) as network, network.node("north", "till") as till:
        network.uplinks["north"].cut()
        (record,) = await agentbus("identity", "revoke", "till", "--realm-dir", tmp_path)
        assert (record["sites_waiting"], till.transport.connected) == (["north"], True)
        network.uplinks["north"].restore()
        await poll_until(lambda: not till.transport.connected)
        # A changed account must not take away the subjects by which each end reaches the other end's streams.
        for pushed in (False, True):
            if pushed:
                await agentbus("realm", "push", tmp_path)
            for place, other in (("hub", "north"), ("north", "hub")):
                async with network.connection(place) as transport:
                    await poll_until(partial(is_up, transport, place, other), poll_s=0.5)


@pytest.mark.timeout(600)
async def test_a_site_reaches_a_hub_of_three_machines_after_a_revocation(tmp_path):
    """This test runs alone, because its three enrollers would share one event loop with all scenarios."""
    async with Fleet(tmp_path, servers=3) as fleet:
        folder, port = fleet.realm.folder, free_port()
        await agentbus("site", "init", folder, "--hub", f"127.0.0.1:{free_cluster_port()}")
        await fleet.start()
        await fleet.admitted("thief")
        await agentbus("site", "add", folder, "north", "--port", port)
        site = await asyncio.create_subprocess_exec(binary(), "-c", "server.conf", cwd=folder / "sites/north")
        try:
            fleet.realm = RealmFolder(folder)
            for revoked in (False, True):
                if revoked:
                    (record,) = await agentbus("identity", "revoke", "thief", "--realm-dir", folder)
                    assert record["sites_waiting"] == []
                for place, other, url in (("hub", "north", ""), ("north", "hub", f"tls://127.0.0.1:{port}")):
                    async with connect_as(fleet.realm, "operator", int(time.time()), 60.0, url) as transport:
                        await poll_until(partial(is_up, transport, place, other, "plant"), poll_s=0.5)
        finally:
            site.kill()
            await site.wait()


async def ls_counts_waiting_events_and_rm_refuses_to_abandon_them(tmp_path, *, secure):
    hub = Counter()
    async with (
        SiteNetwork(tmp_path, secure=secure) as network,
        network.node("hub", "office", agents=[Books(hub)]) as office,
        network.node("north", "till") as till,
    ):

        async def idle():
            north = await uplink_status(office.transport, "default", Placement("hub"), "north")
            return (north.link, north.at_site, north.at_hub) == ("up", 0, 0)

        await poll_until(idle, poll_s=0.5)
        network.uplinks["north"].cut()
        await network.linked("north", up=False)
        await sell(till, "sale", 7)
        north = (await listed(network, "north"))["north"]
        assert (north["link"], north["waiting_at_site"], north["waiting_at_hub"]) == ("down", 7, None)
        assert north["last_contact"]
        with pytest.raises(Refused, match="--force"):
            await network.command("site", "rm", tmp_path, "north")
        network.uplinks["north"].restore()
        await poll_until(lambda: len(hub) == 7)
        await poll_until(idle, poll_s=0.5)
        await network.command("site", "rm", tmp_path, "north")
        assert await listed(network, "hub") == {}
        if secure:
            await network.linked("north", up=False)


async def add_while_the_hub_is_down_is_completed_by_running_it_again(tmp_path):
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
            await poll_until(lambda: len(hub) == 3)
        with pytest.raises(ConfigurationError, match="exists already"):
            await network.add("north")


async def a_secure_site_works_before_its_first_uplink_and_after_a_lost_disk(tmp_path):
    site, hub = Counter(), Counter()
    async with (
        SiteNetwork(tmp_path, sites=(), secure=True) as network,
        network.node("hub", "office", agents=[Books(hub)]),
    ):
        await network.add("north")
        network.uplinks["north"].cut()
        await network.start("north")
        async with network.node("north", "till", agents=[Books(site)]) as till:
            await sell(till, "first", 2)
            await till.publish(Sale(key="x" * 8_000_000), durable=True, timeout_s=60)  # It needs flow control.
            await poll_until(lambda: len(site) == 3)
        network.uplinks["north"].restore()
        await poll_until(lambda: len(hub) == 3)

        network.kill("north")
        shutil.rmtree(network.home("north") / "jetstream")
        await network.start("north")
        async with network.connection("north") as transport:
            await poll_until(lambda: transport.stream_layout("agentbus_default_epochs"))
        async with network.node("north", "till-2") as till:
            await sell(till, "second", 2)
            await poll_until(lambda: len(hub) == 5)


async def a_site_that_starts_from_a_snapshot_loses_no_new_event(tmp_path, *, secure):
    async def restart_site(prepare):
        network.kill("north")
        prepare()
        await network.start("north")

    async def sell_and_wait(word, count, *large):
        async with network.node("north", f"till-{word}") as till:
            for sale in large:
                await till.publish(sale, durable=True, timeout_s=60)
            await sell(till, word, count)
        expected.update([*(sale.key for sale in large), *(f"{word}{number}" for number in range(count))])
        await poll_until(lambda: hub.keys() >= expected.keys(), timeout_s=180)

    hub, expected = Counter(), Counter()
    async with (
        SiteNetwork(tmp_path / "realm", secure=secure) as network,
        network.node("hub", "office", agents=[Books(hub)]),
    ):
        store, snapshot = network.home("north") / "jetstream", tmp_path / "snapshot"
        await sell_and_wait("before", 5)
        await restart_site(lambda: shutil.copytree(store, snapshot))
        await sell_and_wait("lost", 20, Sale(key="x" * 2_000_000))
        await restart_site(lambda: (shutil.rmtree(store), shutil.copytree(snapshot, store)))
        await sell_and_wait("below", 5, Sale(key="y" * 2_000_000))
        await sell_and_wait("across", 30)
        assert hub == expected
        async with network.connection("hub") as transport:

            async def has_no_cutoff():
                return "cutoff" not in str((await transport.stream_layout("agentbus_default_log")).metadata)

            await poll_until(has_no_cutoff)


async def identities_at_a_site(tmp_path):
    options = ("--bucket", "seats=>", "--bucket", "till=>")
    async with SiteNetwork(tmp_path, sites=(), secure=True, realm_options=options) as network:
        await network.add("north", "--alone", "3d", "--bucket", "till")
        await network.start("north")
        await network.linked("north")
        expired = network.identity("sleeper", valid_s=1)
        identity = network.identity("till")
        async with (
            PatientNode(network.url("north"), identity=identity) as till,
            network.node("hub", "office") as office,
        ):
            # The node obtains the site's reserve at once, and renews before it touches the reserve.
            await poll_until(lambda: identity.renewals)
            enrolled = Credentials.load(tmp_path / "till.id").enrolled
            assert enrolled.expires_s - enrolled.issued_s == 3 * DAY_S + 3600
            assert enrolled.expires_s - identity._renewal.due_s() > 3 * DAY_S
            # The mirror brings a voter set that is newer than the enrolment.
            network.identity("latecomer")
            await poll_until(lambda: identity.electorate.votes("latecomer"))
            # The hub's buckets are reachable, and the site has its own bucket.
            await (await Bucket.open(till.transport, "seats", realm="default")).create("a1", b"Ada")
            assert (await (await Bucket.open(office.transport, "seats", realm="default")).get("a1")).value == b"Ada"
            await (await Bucket.open(till.transport, "till", realm="default", site="north")).create("cash", b"5")

            (record,) = await agentbus("identity", "revoke", "till", "--realm-dir", tmp_path)
            assert record["sites_waiting"] == []
            await poll_until(lambda: not till.transport.connected)

        await poll_until(lambda: expired.credentials.enrolled.expires_s < time.time())
        dialled = []

        def wire(url, **settings):
            dialled.append(url)
            return type(till.transport)(url, **settings)

        returning = Identity.load(tmp_path / "sleeper.id", wire=wire)
        async with PatientNode(network.url("north"), identity=returning):
            assert set(dialled) == {network.url("north")}
            assert returning.credentials.enrolled.expires_s > time.time() + 3 * DAY_S


async def the_uplink_limits_even_an_operator_at_a_site(tmp_path):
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


async def healers_rehost_only_within_their_site(tmp_path):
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
        await poll_until(lambda: sites(office) == sites(till) == everybody)
        network.uplinks["north"].cut()
        await poll_until(lambda: {*sites(office).values()} == {"hub"} and {*sites(till).values()} == {"north"})
        await asyncio.sleep(2.0)
    assert [(by, of) for by, of in taken if everybody[by] != everybody[of]] == []


SCENARIOS = {
    "cut uplink": partial(an_outage_loses_no_event_and_repeats_none, kind="cut", secure=True),
    "silent uplink": partial(an_outage_loses_no_event_and_repeats_none, kind="silent"),
    "killed servers": partial(an_outage_loses_no_event_and_repeats_none, kind="killed"),
    "revocation": revoke_names_an_offline_site_which_follows_later,
    "ls and rm": partial(ls_counts_waiting_events_and_rm_refuses_to_abandon_them, secure=False),
    "ls and rm with identities": partial(ls_counts_waiting_events_and_rm_refuses_to_abandon_them, secure=True),
    "hub down": add_while_the_hub_is_down_is_completed_by_running_it_again,
    "empty disk": a_secure_site_works_before_its_first_uplink_and_after_a_lost_disk,
    "snapshot": partial(a_site_that_starts_from_a_snapshot_loses_no_new_event, secure=False),
    "snapshot with identities": partial(a_site_that_starts_from_a_snapshot_loses_no_new_event, secure=True),
    "identities": identities_at_a_site,
    "permissions": the_uplink_limits_even_an_operator_at_a_site,
    "entities": an_entity_has_one_home_among_the_sites,
    "healing": healers_rehost_only_within_their_site,
}


@pytest.fixture(scope="module")
def outcomes(request, tmp_path_factory):
    """Run the selected scenarios, and return the exception of each, or None."""
    names = [item.callspec.params["name"] for item in request.session.items if item.function is test_sites]

    async def run(number, name):
        await asyncio.sleep(2.0 * number)  # Setting up all servers at once would overload a small machine.
        await SCENARIOS[name](tmp_path_factory.mktemp("sites"))

    async def run_all():
        return await asyncio.gather(*map(run, range(len(names)), names, strict=False), return_exceptions=True)

    return dict(zip(names, asyncio.run(run_all()), strict=True))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", SCENARIOS)
def test_sites(outcomes, name):
    if outcomes[name] is not None:
        raise outcomes[name]

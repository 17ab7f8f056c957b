"""An operator changes a realm that abe12dce has created, after its migration: ``make released``."""

import signal
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.cli.commands._realm._folder_migration import MigratingFolder
from agentbus.errors import Unauthorized
from agentbus.security import Credentials, Identity
from agentbus.security._enrolment_renewal import NewcomerEvidence
from agentbus.security.realm import RealmFolder
from agentbus.security.realm._join_token import JoinToken
from agentbus.storage import Bucket
from agentbus.transports.nats._snapshots import request
from harness.machine_fleet import Fleet, eventually
from harness.nats_server import free_cluster_port, free_port
from harness.site_network import SiteNetwork
from tests.cli.commands import end, line, python
from tests.cli.tabs import Tabs, Takings, balance, charge
from tests.cli.test_doctor import doctor
from tests.security.realm.test_site_writes import INPUT, OWN, RESERVED
from tests.security.realm.test_write_isolation import connected
from tests.security.realm.write_matrix import CHECKPOINTS, MEMBER

from .format5 import command
from .releases import ReleasedRealm, environment_of, run, run_command, source_of

RELEASE = source_of("abe12dce")
ENROLLER = """
import asyncio, sys
from agentbus import Node
from agentbus.security import Identity
from agentbus.security.enroller import Enroller

async def main(folder):
    async with Node(identity=Identity.load(f"{folder}/enroller.id"), agents=[Enroller(folder)]):
        pass

asyncio.run(main(*sys.argv[1:]))
"""
"""An enroller creates the realm's streams when it starts."""

pytestmark = [pytest.mark.extended, pytest.mark.timeout(600), pytest.mark.usefixtures("working_directory")]


async def test_entities_are_added_to_a_realm_that_had_none():
    realm = ReleasedRealm()
    run_command(RELEASE, f"realm init realm --name plant --port {realm.port}")
    run_command(RELEASE, "identity enroll bar.id --realm-dir realm --node bar")
    with realm.server():
        run(RELEASE, "-c", ENROLLER, "realm/enroller")
        async with realm.upgraded():
            await command("realm change realm --entity=tabs --entity=takings --room=tabs=8MiB")
        await command("identity enroll till.id --realm-dir realm --node till --agent tabs --agent takings")
        async with realm.enroller(), Node(identity=Identity.load("till.id"), agents=[Tabs(), Takings()]) as node:
            await charge(node, "ann", 5, close_in_s=0.01)
            assert await eventually(lambda: balance(node, "all", "takings")) == 5


async def migrate(fleet):
    """Start the machines from the release's files, and push."""
    await fleet.start()
    await command("realm push realm")
    fleet.realm = RealmFolder(fleet.realm.folder)


async def test_members_renew_and_the_token_of_the_release_is_revoked(tmp_path, records_of):
    async def listed():
        [shown] = await records_of("realm show realm")
        return {each["node"]: (each["agents"], each["token"]) for each in shown["members"] if each["state"] == "valid"}

    [created] = run_command(RELEASE, f"realm init realm --name plant --port {free_port()}")
    token = JoinToken.decode(created["join_token"])
    fleet = Fleet(tmp_path, realm=MigratingFolder(tmp_path / "realm"))
    fleet.copy_file()
    words = ["-m", "agentbus", "server", "1.server", "--data", "data-1", "--json"]
    async with python(*words, cwd=tmp_path, env=environment_of(RELEASE)) as machine:
        await line(machine.stdout)
        joiner = "--joiner realm/joiner.id --join-key realm/enroller/join.key"
        run_command(RELEASE, f"identity enroll office.id {joiner} --node office --agent buyer")
        await end(machine, signal.SIGTERM)
    async with fleet:
        await migrate(fleet)
        assert (await listed())["office"] == (None, "unknown")
        await eventually(lambda: fleet.renew(Credentials.load("office.id")))
        await fleet.admitted("web", "shop", evidence=NewcomerEvidence(join_token=token))
        [revoked] = await records_of(f"realm join-token realm --revoke {token.id} --with-nodes")
        assert revoked["nodes"] == ["web"]
        assert (await listed())["office"] == (["buyer"], "unknown")


async def test_a_cluster_gets_a_new_server_and_retires_its_first_server(tmp_path):
    port = free_cluster_port(4)
    run_command(RELEASE, f"realm init realm --name plant --cluster 3 --port {port}")
    async with Fleet(tmp_path, realm=MigratingFolder(tmp_path / "realm")) as fleet:
        await migrate(fleet)
        await fleet.admitted("early")
        await fleet.change("--add-server", f"127.0.0.1:{port + 3}")
        for number in (1, 2, 3):
            fleet.copy_file(number)
        await fleet.start(4)
        await fleet.change("--remove-server", "plant-1")
        await fleet.stop(1)
        late = await fleet.admitted("late")
        assert late.realm.urls == fleet.realm.public.urls


class ReleasedNetwork(SiteNetwork):
    """A hub and a site that the release has set up. The site is offline while the hub is migrated."""

    is_upgraded = False

    async def command(self, *words):
        if self.is_upgraded:
            await super().command(*words)
        else:
            run(RELEASE, "-m", "agentbus", *map(str, words))

    async def _start_hub(self):
        await self.command("realm", "init", self.folder, "--name=plant", "--port", self._ports["hub"], "--job=press")
        await self.command("site", "init", self.folder, "--hub", f"127.0.0.1:{self.leaf_port}")
        await self.start("hub")
        run(RELEASE, "-c", ENROLLER, str(self.folder / "enroller"))

    async def restart(self, place):
        self.kill(place)
        await self.start(place)
        await self.linked("north")

    async def check_writes(self, *, replies_are_stored):
        async with connected(self.identity("shop", **MEMBER), self.url("north")) as shop:
            first, second = [(await request(shop, INPUT, b""))["seq"] for _ in range(2)]
            assert second == first + 1
            bucket = await Bucket.open(shop, "checkpoints", realm="plant", site="hub")
            await bucket.update("greeter.total", b"700", await bucket.put("greeter.total", b"0"))
            with pytest.raises(Unauthorized):
                await bucket.put("till.total", b"0")
            hub = shop.in_domain("hub")
            before = await hub.last(CHECKPOINTS, RESERVED)
            shop.send(OWN, b"", f"$JS.hub.API.{RESERVED}")
            for subject in (OWN, f"$JS.hub.API.{OWN}"):  # These writes are queued behind the reply.
                await request(shop, subject, b"")
            assert (await hub.last(CHECKPOINTS, RESERVED) != before) == replies_are_stored


async def test_a_site_keeps_writing_and_its_update_stops_replies():
    async def remedies():
        return " ".join(each["remedy"] for each in await doctor(folder))

    folder = Path.cwd() / "realm"
    async with ReleasedNetwork(folder, [], secure=True, realm="plant") as network:
        await network.add("north")
        network.is_upgraded = True
        await network.command("realm", "push", folder)
        await network.start("north")
        await network.linked("north")
        await network.check_writes(replies_are_stored=True)
        assert "north --update" in await remedies()
        await network.add("north", "--update")
        for place in ("north", "hub"):
            await network.restart(place)
            await network.check_writes(replies_are_stored=False)
        assert "--update" not in await remedies()

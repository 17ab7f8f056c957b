"""One ``realm push`` migrates the realm folders that the real releases create: ``make released``."""

import asyncio
import json
import os
import shutil
import signal
import time
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Node
from agentbus.cli.commands._realm import _folder_migration
from agentbus.cli.commands._realm._folder_migration import MigratingFolder
from agentbus.cli.commands._realm._server_sync import push_realm
from agentbus.errors import ConfigurationError, Conflict, Refused
from agentbus.security import Credentials, Identity
from agentbus.security._enrolment_renewal import NewcomerEvidence
from agentbus.security.enroller import Enroller
from agentbus.security.enroller._one_time_tokens import read_token
from agentbus.security.realm import RealmFolder, serve_realm
from agentbus.storage import Bucket
from harness.machine_fleet import Fleet, now
from harness.nats_server import free_port
from tests.cli.commands import agentbus, end, environment, finish, line, python, start
from tests.security.realm.test_write_isolation import connected
from tests.security.realm.write_matrix import with_rollups

INSTALLED = Path(os.environ["AGENTBUS_RELEASED"])
RELEASES = sorted(package.parent.name for package in INSTALLED.glob("*/agentbus"))
WITHOUT_MACHINE_FILES, FIRST_WITH_MACHINE_FILES, LAST = "423dd8fd", "abe12dce", "e9b7e353"
JOIN = "--joiner realm/joiner.id --join-key realm/enroller/join.key"
CREATE = """
import sys, time
from agentbus.security.realm import Layout, create
create("realm", Layout(realm="plant"), now_s=int(time.time()) - int(sys.argv[2]) * 86400, port=int(sys.argv[1]))
"""


class Release:
    """Runs the commands of a release in a test's folder."""

    def __init__(self, commit, folder):
        self._is_first = (INSTALLED / commit / "agentbus/security/enroller/service.py").exists()
        self._options = {"cwd": folder, "env": environment(PYTHONPATH=str(INSTALLED / commit))}

    async def python(self, *words):
        ended = await finish(await start(*words, **self._options))
        assert ended.status == 0, ended.err

    async def run(self, command):
        await self.python("-m", "agentbus", *command.split())

    async def enroll(self):
        await self.run(f"identity enroll old.id {JOIN} --node old --agent shop")

    async def create(self, age_days=0):
        """Create a realm as a program does, which gave it no machine files."""
        await self.python("-c", CREATE, str(free_port()), str(age_days))

    def enroller(self, folder):
        kind = f"agentbus.security.enroller{'.service' if self._is_first else ''}:Enroller"
        return self.running(f"run --json --identity {folder}/enroller.id enroller={kind} --set=folder={folder}")

    @asynccontextmanager
    async def running(self, command):
        async with python("-m", "agentbus", *command.split(), **self._options) as process:
            assert "error" not in json.loads(await line(process.stdout))
            yield
            await end(process, signal.SIGTERM)


def own_server(tmp_path):
    return serve_realm(MigratingFolder(tmp_path / "realm"), now_s=now())


async def push(tmp_path, *options):
    return await agentbus("realm", "push", "realm", *options, cwd=tmp_path)


async def check_works(tmp_path):
    """A member of the release is renewed, keeps its name, and uses streams that the first release lacked."""
    fleet = Fleet(tmp_path, realm=RealmFolder(tmp_path / "realm"))
    await fleet.admitted("new")
    member = await fleet.renew(Credentials.load(tmp_path / "old.id"))
    with pytest.raises(Conflict, match="another key"):
        await fleet.join("old")
    await fleet.until_voters("old", "new")
    async with Node(identity=Identity(member)) as node:
        await node.publish(BytesValue(value=bytes(2_000_000)), durable=True, timeout_s=60)
        await (await Bucket.open(node, "checkpoints")).put("shop.total", b"7")
    async with connected(Identity(fleet.by_hand("desk", "operator"))) as desk:
        assert await with_rollups(desk) == set()
    return fleet


@pytest.mark.parametrize(
    "commit",
    [
        pytest.param(each, marks=() if each in (WITHOUT_MACHINE_FILES, LAST) else pytest.mark.extended)
        for each in RELEASES
    ],
)
async def test_realm_with_its_own_server_and_enroller_keeps_both(tmp_path, commit):
    release = Release(commit, tmp_path)
    await release.run(f"realm init realm --name plant --port {free_port()}")
    async with own_server(tmp_path):
        async with release.enroller("realm/enroller"):
            await release.enroll()
        with pytest.raises(ConfigurationError, match="agentbus realm push"):
            RealmFolder(tmp_path / "realm")
        pushed = await push(tmp_path)
        assert (pushed.status, "warning" in pushed.err) == (0, False), pushed.err
    folder = tmp_path / "realm/enroller"
    async with (
        own_server(tmp_path),
        Node(identity=Identity.load(folder / "enroller.id"), agents={"enroller": Enroller(folder)}),
    ):
        await check_works(tmp_path)


@pytest.mark.parametrize("commit", [FIRST_WITH_MACHINE_FILES, LAST])
async def test_new_server_starts_from_a_stored_machine_file_and_recovers_after_the_push(tmp_path, commit):
    release = Release(commit, tmp_path)
    await release.run(f"realm init realm --name plant --port {free_port()}")
    with (tmp_path / "realm/servers/1/server.conf").open("a") as config:
        config.write("max_control_line: 32768\nmax_pending = 80MB  # by hand\n")
    await release.run("realm change realm --bucket seats --no-push")
    fleet = Fleet(tmp_path, realm=MigratingFolder(tmp_path / "realm"))
    async with release.running(f"server realm/127.0.0.1.server --json --data {fleet.data()}"):
        await release.enroll()
    if commit == FIRST_WITH_MACHINE_FILES:  # This drops the machines from realm.json.
        await Release(WITHOUT_MACHINE_FILES, tmp_path).run("realm change realm --bucket desks --no-push")
    async with fleet:
        await fleet.start()
        for words in ("cluster realm", "backup before.abk --realm-dir realm", "realm push realm"):
            done = await agentbus(*words.split(), cwd=tmp_path)
            assert done.status == 0, done.err
        migrated = (await check_works(tmp_path)).realm
    assert "operator" not in migrated.state.machine_roles
    assert not list(migrated.folder.rglob("machines.json"))
    assert "max_pending: 83886080" in (migrated.folder / "127.0.0.1.server").read_text()


async def test_secure_server_migrates_its_own_realm(tmp_path):
    words = f"server --secure --data . --realm-name plant --port {free_port()} --json"
    release = Release(LAST, tmp_path)
    async with release.running(words):
        await release.enroll()
    async with python("-m", "agentbus", *words.split(), cwd=tmp_path) as server:
        assert "error" not in json.loads(await line(server.stdout))
        await check_works(tmp_path)
        assert (await end(server, signal.SIGTERM)).status == 0


async def test_restore_migrates_the_folder(tmp_path):
    release = Release(LAST, tmp_path)
    await release.run(f"realm init realm --name plant --port {free_port()}")
    async with release.running("server realm/127.0.0.1.server --json --data lost"):
        await release.enroll()
        await release.run("backup plant.abk --realm-dir realm")
    async with Fleet(tmp_path, realm=MigratingFolder(tmp_path / "realm")) as fleet:
        await fleet.start(enroller=False)
        restored = await agentbus("restore", "plant.abk", "--realm-dir", "realm", cwd=tmp_path)
        assert restored.status == 0, restored.err
        await fleet.stop(1)
        await fleet.start()
        await check_works(tmp_path)


async def test_interrupted_conversion_keeps_tokens_and_the_renewal_of_operators(tmp_path, monkeypatch):
    async def interrupt(*_):
        raise InterruptedError

    release = Release(LAST, tmp_path)
    await release.create()
    await release.run("identity enroll admin.id --realm-dir realm --node admin --role operator")
    for node in ("old", "unused"):
        await release.run(f"realm token realm {node}.token --node {node} --agent shop")
    async with own_server(tmp_path):
        async with release.enroller("realm/enroller"):
            await release.run("identity enroll old.id --joiner realm/joiner.id --token old.token")
            refused = await push(tmp_path)
            assert (refused.status, MigratingFolder(tmp_path / "realm").lacks_machine_files) == (1, True)
        monkeypatch.setattr(_folder_migration, "finish", interrupt)
        with pytest.raises(InterruptedError):
            await asyncio.to_thread(push_realm, MigratingFolder(tmp_path / "realm"))
        with pytest.raises(ConfigurationError, match="agentbus realm push"):
            RealmFolder(tmp_path / "realm")
        repeated = await push(tmp_path, "--machines", "--json")
        assert repeated.objects[0]["machines"] == ["realm/127.0.0.1.server"], repeated.err
    async with Fleet(tmp_path, realm=RealmFolder(tmp_path / "realm")) as fleet:
        shutil.move(fleet.realm.server() / "jetstream", fleet.data() / "jetstream")
        await fleet.start()
        used, unused = (NewcomerEvidence(token=read_token(tmp_path / f"{node}.token")[0]) for node in ("old", "unused"))
        await fleet.admitted("unused", "shop", evidence=unused)
        await fleet.renew(Credentials.load(tmp_path / "admin.id"))
        await fleet.push(fleet.realm.revoke(Credentials.load(tmp_path / "old.id").pair.public, now()))
        with pytest.raises(Refused, match="has been used"):
            await fleet.admitted("old", "shop", evidence=used)


@pytest.mark.parametrize("option", ["--register=elsewhere/register.json", "--machines"])
async def test_enroller_that_ran_elsewhere_needs_its_register_or_consent_to_lose_it(tmp_path, option):
    release = Release(WITHOUT_MACHINE_FILES, tmp_path)
    await release.run(f"realm init realm --name plant --port {free_port()}")
    await release.run("realm token realm guest.token --node guest")
    shutil.copytree(tmp_path / "realm/enroller", tmp_path / "elsewhere")
    async with own_server(tmp_path):
        async with release.enroller("elsewhere"):
            await release.enroll()
        refused = await push(tmp_path)
        assert (refused.status, "--register" in refused.err) == (1, True)
        pushed = await push(tmp_path, option)
    is_lost = option == "--machines"
    assert (pushed.status, "was older" in pushed.err) == (0, is_lost), pushed.err
    register = json.loads((tmp_path / "realm/enroller/register.json").read_text())
    assert sorted(each["node"] for each in register["members"]) == ["enroller", "joiner", "old"]
    assert len(register["tokens"]) == (0 if is_lost else 1)


async def test_expired_certificate_does_not_prevent_the_migration(tmp_path):
    await Release(LAST, tmp_path).create(age_days=395)
    refused = await push(tmp_path)
    assert (refused.status, "Restart the servers" in refused.err) == (1, True), refused.err
    async with own_server(tmp_path):
        assert (await push(tmp_path)).status == 0
    assert (await agentbus("realm", "renew", "realm", "--no-push", cwd=tmp_path)).status == 0
    assert Credentials.load(tmp_path / "realm/enroller/enroller.id").enrolled.expires_s > time.time()

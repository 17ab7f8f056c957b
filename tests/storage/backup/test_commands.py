"""`agentbus backup` and `agentbus restore`, with and without identities, on single servers and clusters."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
import time
from contextlib import asynccontextmanager

import pytest

from agentbus import Agent, Node, on
from agentbus.cli import main
from agentbus.errors import ConfigurationError, Unauthorized
from agentbus.security import Identity, KeyPair
from agentbus.security._nkeys import Kind
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, RealmFolder, Wanted, create
from agentbus.security.realm._jwt import decode
from agentbus.security.realm._operator_records import local_replica, read_register
from agentbus.security.realm._restore_access import operator_connection
from agentbus.security.realm._server_push_and_drift import _link, ask_servers, connect_as
from agentbus.storage import Bucket
from agentbus.storage._backup import _saving
from agentbus.testing import Cluster, RealmCluster
from agentbus.transports.nats._snapshots import call
from harness.folders import total_size
from harness.machine_fleet import Fleet
from harness.nats_server import free_port
from harness.waiting import until
from tests.cli.commands import ROOT, Ended, environment, finish, line, line_with, running, start
from tests.file_access import is_private
from tests.messaging.test_sites import copying
from tests.runtime.singletons.till import Fare, PlainTill, pay
from tests.security.realm.write_matrix import allow_rollups, with_rollups
from tests.storage.backup.conftest import back_up, connected, restore, streams_of

pytestmark = pytest.mark.slow
WITHOUT_SECURITY = (
    "import sys; sys.modules.update(dict.fromkeys(('nkeys', 'nacl', 'cryptography'))); "
    "from agentbus.cli import main; sys.exit(main(sys.argv[1:5]) or main(sys.argv[5:]))"
)


@pytest.fixture
def agentbus(capsys, monkeypatch, tmp_path):
    """Run a command in a thread of this process, with `tmp_path` as the working directory."""

    async def run(*words):
        status = await asyncio.to_thread(main, words)
        return Ended(status, *capsys.readouterr())

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))
    return run


async def test_both_commands_work_without_the_extra_security(agentbus, old, new, file):
    async with connected(old.url) as transport:
        await (await Bucket.open(transport, "things", realm="default")).put("key", b"value")
    words = ("backup", str(file), "--url", old.url, "restore", str(file), "--url", new.url, "--json")
    ended = await finish(await start("-c", WITHOUT_SECURITY, *words))
    assert (ended.status, ended.err.count("KV_default_things: ")) == (0, 2), ended.err
    assert json.loads(ended.out.splitlines()[-1])["streams"] == 1
    assert is_private(file)
    assert (await streams_of(new.url, "default"))["KV_default_things"]["state"]["messages"] == 1
    for words, error in (
        (("restore", str(file), "--url", new.url, "--realm", "prod"), "is a backup of realm 'default'"),
        (("restore", f"{file}.missing", "--url", new.url), "is not a file"),
        (("backup", str(file), "--url", old.url, "--realm", "misspelt"), "has no stored data"),
        (("backup", f"{file.parent}/missing/file", "--url", old.url), "cannot be written"),
        (("backup", str(file), "--url", "memory://"), "stores nothing on disk"),
    ):
        ended = await agentbus(*words)
        assert (ended.status, error in ended.err) == (1, True), ended.err


async def test_check_needs_a_whole_file_and_its_keys_but_no_server(agentbus, file, tmp_path):
    async with Fleet(tmp_path) as fleet:
        await fleet.start()
        await fleet.admitted("north")
        assert (await agentbus("backup", str(file), "--realm-dir", "realm")).status == 0
    ended = await agentbus("restore", str(file), "--realm-dir", "realm", "--check", "--json")
    assert (ended.status, json.loads(ended.out)["realm"]) == (0, "plant"), ended.err

    (tmp_path / "cut.backup").write_bytes(file.read_bytes()[:-1])
    (tmp_path / "empty.backup").touch()
    (tmp_path / "realm/offline").rename(tmp_path / "vault")
    create(tmp_path / "other", Layout(realm="plant"), now_s=int(time.time()))
    for name, folder, error in (
        ("cut.backup", "realm", "damaged or incomplete"),
        ("empty.backup", "realm", "is not a backup"),
        (str(file), "other", "whose keys differ"),
        (str(file), "realm", "offline"),
    ):
        ended = await agentbus("restore", name, "--realm-dir", folder, "--check")
        assert (ended.status, error in ended.err) == (1, True), ended.err


@pytest.mark.extended
async def test_a_backup_moves_from_a_single_server_to_a_cluster_and_back(old, new, realm, file, tmp_path, monkeypatch):
    class Auditor(Agent):
        """Unlike the till, it has its position in consumers."""

        @on(Fare, durable="audit")
        async def check(self, fare, ctx):
            pass

    async def handle(url, numbers):
        async with Node(url, realm=realm, agents={"till": (till := PlainTill()), "auditor": Auditor()}) as node:
            await until(lambda: till.numbers == [*range(numbers[0])])
            await pay(node, numbers[:1])
            await until(lambda: numbers[0] in till.numbers)
            await node.remove("till")
            await pay(node, numbers[1:])

    await handle(old.url, [0, 1])
    async with connected(old.url) as transport:
        bucket, save_changes = await Bucket.open(transport, "things", realm=realm), _saving.save_changes

        async def change_first(*arguments, **options):
            await bucket.put("key", b"changed during the backup")
            return await save_changes(*arguments, **options)

        with monkeypatch.context() as patch:
            patch.setattr(_saving, "save_changes", change_first)
            await back_up(old.url, realm, file)
    async with Cluster(folder=tmp_path) as cluster:
        await restore(cluster.url, file)
        for server in range(3):  # The leader reports its followers as current before they have the data.
            assert total_size(tmp_path / f"server-{server}", "**/streams/*_log/msgs/*.blk") > 0
            await cluster.elect(bucket.stream, server)
            async with connected(cluster.url) as transport:
                assert [*await (await Bucket.open(transport, "things", realm=realm)).keys()] == ["key"]
        assert {each["config"]["num_replicas"] for each in (await streams_of(cluster.url, realm)).values()} == {3}
        async with connected(cluster.url) as transport:
            consumers = (await call(transport, f"CONSUMER.LIST.agentbus_{realm}_log"))["consumers"]
        assert [len(each["cluster"]["replicas"]) for each in consumers] == [2, 2]
        await handle(cluster.url, [2, 3])
        await back_up(cluster.url, realm, file)
    await restore(new.url, file)
    await handle(new.url, [4])


async def test_bucket_that_an_enroller_adds_after_a_restore_uses_no_lost_revision(agentbus, tmp_path, file):
    def running_enroller():
        return Node(identity=Identity.load(realm.enroller / "enroller.id"), agents=[Enroller(realm.enroller)])

    layout = Layout(realm="plant", buckets={"seats": [">"]})
    realm = create(tmp_path / "realm", layout, now_s=int(time.time()), ports=[free_port()])
    pair = KeyPair.create()
    writer = tmp_path / "writer"
    realm.enroll(pair, Wanted(key=pair.key, node="writer", role="agent"), int(time.time()), 3600).save(writer)
    async with RealmCluster(realm):
        async with running_enroller(), Node(identity=Identity.load(writer)) as node:
            lost = await (await Bucket.open(node, "seats")).put("a", b"Grace")
        async with operator_connection(realm) as operator:
            await call(operator, "STREAM.DELETE.KV_plant_seats")
        ended = await agentbus("backup", str(file), "--realm-dir", str(realm.folder))
        assert ended.status == 0, ended.err
    shutil.rmtree(realm.server() / "jetstream")
    async with RealmCluster(realm):
        ended = await agentbus("restore", str(file), "--realm-dir", str(realm.folder))
        assert ended.status == 0, ended.err
        async with running_enroller(), Node(identity=Identity.load(writer)) as node:
            assert await (await Bucket.open(node, "seats")).put("a", b"Alan") > lost


@pytest.mark.extended
async def test_a_secure_realm_is_restored_after_a_kill_with_its_revocations_and_no_open_access(
    agentbus, tmp_path, file
):
    def enroll(node, role):
        pair = KeyPair.create()
        realm.enroll(pair, Wanted(key=pair.key, node=node, role=role), int(time.time()), 3600).save(tmp_path / node)
        return str(tmp_path / node)

    async def assert_no_access():
        with pytest.raises(Exception, match=r"(?i)authorization|maximum account|credentials"):
            async with _link(realm, *realm.streams_user(int(time.time())), 0.5):
                pass

    realm = create(
        tmp_path / "realm",
        Layout(realm="plant", buckets={"checkpoints": [">"]}),
        now_s=int(time.time()),
        ports=[free_port()],
    )
    admin, thief, folder = enroll("admin", "operator"), enroll("thief", "observer"), str(realm.folder)
    writer = enroll("writer", "agent")
    enroller = Identity.load(realm.enroller / "enroller.id")
    async with RealmCluster(realm), Node(identity=enroller, agents=[Enroller(realm.enroller)]):
        async with Node(identity=Identity.load(writer)) as node:
            bucket = await Bucket.open(node.transport, "checkpoints", realm="plant")
            for number in range(20):
                await bucket.put(str(number), os.urandom(500_000))
        async with operator_connection(realm) as operator:
            await allow_rollups(operator, "KV_plant_checkpoints", subject_delete_marker_ttl=10**9)
            await allow_rollups(operator, "agentbus_plant_seen")
            await allow_rollups(operator, "agentbus_plant_history", allow_msg_schedules=True)
        ended = await agentbus("backup", str(file), "--identity", thief)
        assert (ended.status, "use the role operator" in ended.err) == (1, True), ended.err
        for option in (("--realm-dir", folder), ("--identity", admin)):
            ended = await agentbus("backup", str(file), *option)
            assert ended.status == 0, ended.err
        assert "already hold" in (await agentbus("restore", str(file), "--realm-dir", folder)).err
    other = create(
        tmp_path / "other",
        Layout(realm="plant", buckets={"checkpoints": [">"]}),
        now_s=int(time.time()),
        ports=[free_port()],
    )
    assert "whose keys differ" in (await agentbus("restore", str(file), "--realm-dir", str(other.folder))).err
    assert "--realm-dir" in (await agentbus("restore", str(file), "--url", "memory://")).err

    shutil.rmtree(realm.server() / "jetstream")
    async with RealmCluster(realm):
        realm.revoke(Identity.load(thief).credentials.pair.public, int(time.time()))  # The server does not know it.
        async with running("restore", str(file), "--realm-dir", folder) as process:
            await line_with(process.stderr, "KV_plant_checkpoints")
        await assert_no_access()
        for identity in (writer, realm.enroller / "enroller.id"):
            with pytest.raises(ConfigurationError, match="agentbus restore"):
                async with Node(identity=Identity.load(identity)) as node:
                    await node.streams.ensure()  # A slow answer postpones the check until here.
        for target in ((folder,), ("--identity", admin), ("--identity", writer)):
            assert "run the same agentbus restore command again" in (await agentbus("doctor", *target)).out
        ended = await agentbus("restore", str(file), "--realm-dir", folder)
        assert ended.status == 0, ended.err
        await assert_no_access()
        async with operator_connection(realm) as operator:
            assert await with_rollups(operator) == set()
        subject = f"$SYS.REQ.ACCOUNT.{realm.offline('streams', Kind.ACCOUNT).public}.INFO"
        (accounts,) = await ask_servers(realm, [subject], int(time.time()), 10)
        assert decode(accounts["plant-1"]["jwt"])["nats"] == decode(realm.streams_jwt(0))["nats"]
        with pytest.raises(Unauthorized):
            await Identity.load(thief).connection().connect(timeout_s=0.5)
        async with Node(identity=Identity.load(writer)) as node:
            assert len(await (await Bucket.open(node.transport, "checkpoints", realm="plant")).keys()) == 20


def command_in_guide(name):
    guide = (ROOT / "docs" / "guides" / "backup.md").read_text()
    return re.search(rf"\$ agentbus ({name} prod.backup .+)", guide)[1].split()


async def test_machines_are_restored_by_the_guide_and_a_used_token_stays_used(agentbus, tmp_path):
    async def run(*words, status=0):
        ended = await agentbus(*words)
        assert ended.status == status, ended.err
        return ended

    @asynccontextmanager
    async def machine(data, *options):
        async with running(
            "server", "prod/127.0.0.1.server", "--data", data, *options, cwd=tmp_path, env=env
        ) as server:
            try:
                assert await line(server.stdout)
                yield
            finally:
                server.send_signal(signal.SIGTERM)
                await server.wait()

    env = environment(AGENTBUS_HOME=str(tmp_path / "home"))
    await run("realm", "init", "prod", "--host", "127.0.0.1", "--port", str(free_port()))
    await run("realm", "token", "prod", "token", "--node", "kiosk")
    async with machine("old"):
        await run("identity", "new", "first.id")
        await run("identity", "enroll", "first.id", "--token", "token", "--joiner", "prod/joiner.id")
        await run(*command_in_guide("backup"))
    await run("identity", "revoke", "first.id", "--realm-dir", "prod", "--no-push")
    async with machine("new", "--no-enroller"):
        await run(*command_in_guide("restore"))
        realm = RealmFolder(tmp_path / "prod")
        register = await read_register(realm, int(time.time()))
        async with connect_as(realm, "operator", int(time.time()), 10) as transport:
            record = await transport.last("agentbus_default_register", "default.register.operator.realm")
        assert record.body == local_replica(realm).records["operator.realm"], "it has the later revocation"
    assert [bool(token.used_by) for token in register.tokens.values()] == [True]
    async with machine("new"):
        await run("identity", "new", "second.id")
        assert (
            "used"
            in (
                await run("identity", "enroll", "second.id", "--token", "token", "--joiner", "prod/joiner.id", status=1)
            ).err
        )


@pytest.mark.extended
async def test_a_restored_hub_and_its_site_exchange_new_events_and_repeat_none(tmp_path, file, monkeypatch):
    async def pay_after_the_moment(transport, config, *rest, save=_saving._save_with_retries):
        if config["name"].endswith("_log"):
            async with network.node("hub", "late", agents={"till": (late := PlainTill())}) as office:
                await pay(office, [7])  # The restore deletes this event.
                await pay(shop, [8])  # The site is not rolled back, so this event stays.
                await until(lambda: {7, 8} <= {*late.numbers}, within_s=120)
        return await save(transport, config, *rest)

    monkeypatch.setattr(_saving, "_save_with_retries", pay_after_the_moment)
    async with copying(tmp_path) as network:
        at_hub, at_site = PlainTill(), PlainTill()
        async with network.node("north", "shop", agents={"till": at_site}) as shop:
            async with network.node("hub", "office", agents={"till": at_hub}) as office:
                await pay(office, [1])
                await pay(shop, [2])
                await until(lambda: len(at_hub.numbers) == len(at_site.numbers) == 2)
            await back_up(network.url("hub"), "default", file)
            async with network.node("hub", "office") as office:
                await pay(office, [3])  # The hub loses this event, but the site has copied it.
                await pay(shop, [4])  # The hub copies this event again.
                await until(lambda: len(at_site.numbers) == 6)
            network.kill("hub")
            shutil.rmtree(network.home("hub") / "jetstream")
            await network.start("hub")
            await network.linked("north")
            await restore(network.url("hub"), file)
            async with network.node("hub", "office", agents={"till": (at_hub := PlainTill())}) as office:
                await pay(office, [5])
                await pay(shop, [6])
                await until(lambda: {5, 6} <= {*at_hub.numbers} & {*at_site.numbers}, within_s=120)
    assert (sorted(at_hub.numbers), sorted(at_site.numbers)) == ([1, 2, 4, 5, 6, 8], [1, 2, 3, 4, 5, 6, 7, 8])

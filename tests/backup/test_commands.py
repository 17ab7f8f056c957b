"""`agentbus backup` and `agentbus restore`, with and without identities, on single servers and clusters."""

from __future__ import annotations

import os
import shutil
import time

import pytest

from agentbus import Node
from agentbus.errors import Unauthorized
from agentbus.security import Identity, KeyPair
from agentbus.security._nkeys import Kind
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, Wanted, create
from agentbus.security.realm._jwt import decode
from agentbus.security.realm._server_push_and_drift import _link, ask_servers
from agentbus.storage import Bucket
from agentbus.testing import Cluster, RealmCluster
from agentbus.transports.nats._snapshots import call
from tests.backup.conftest import back_up, connected, restore, streams_of
from tests.cli.commands import agentbus, finish, line_with, running, start
from tests.nats_server import free_port
from tests.singletons.till import PlainTill, pay
from tests.waiting import until

pytestmark = pytest.mark.slow
WITHOUT_SECURITY = (
    "import sys; sys.modules.update(dict.fromkeys(('nkeys', 'nacl', 'cryptography'))); "
    "from agentbus.cli import main; sys.exit(main(sys.argv[1:5]) or main(sys.argv[5:]))"
)


async def test_both_commands_work_without_the_extra_security(old, new, file):
    async with connected(old.url) as transport:
        await (await Bucket.open(transport, "things", realm="default")).put("key", b"value")
    words = ("backup", str(file), "--url", old.url, "restore", str(file), "--url", new.url, "--json")
    ended = await finish(await start("-c", WITHOUT_SECURITY, *words))
    assert (ended.status, ended.err.count("KV_default_things: ")) == (0, 2), ended.err
    assert '"streams": 1' in ended.out.splitlines()[-1].replace('":1', '": 1')
    assert file.stat().st_mode & 0o777 == 0o600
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


async def test_a_backup_moves_from_a_single_server_to_a_cluster_and_back(old, new, realm, file):
    async def handle(url, numbers):
        async with Node(url, realm=realm, agents={"till": (till := PlainTill())}) as node:
            await until(lambda: till.numbers == [*range(numbers[0])])
            await pay(node, numbers[:1])
            await until(lambda: numbers[0] in till.numbers)
            await node.remove("till")
            await pay(node, numbers[1:])

    await handle(old.url, [0, 1])
    await back_up(old.url, realm, file)
    async with Cluster() as cluster:
        await restore(cluster.url, file)
        assert {each["config"]["num_replicas"] for each in (await streams_of(cluster.url, realm)).values()} == {3}
        async with connected(cluster.url) as transport:
            consumers = (await call(transport, f"CONSUMER.LIST.agentbus_{realm}_log"))["consumers"]
        assert [len(each["cluster"]["replicas"]) for each in consumers] == [2, 2]
        await handle(cluster.url, [2, 3])
        await back_up(cluster.url, realm, file)
    await restore(new.url, file)
    await handle(new.url, [4])


async def test_a_secure_realm_is_restored_after_a_kill_with_its_revocations_and_no_open_access(tmp_path, file):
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
    assert "with other keys" in (await agentbus("restore", str(file), "--realm-dir", str(other.folder))).err
    assert "--realm-dir" in (await agentbus("restore", str(file), "--url", "memory://")).err

    shutil.rmtree(realm.server() / "jetstream")
    async with RealmCluster(realm):
        realm.revoke(Identity.load(thief).credentials.pair.public, int(time.time()))  # The server does not know it.
        async with running("restore", str(file), "--realm-dir", folder) as process:
            await line_with(process.stderr, "KV_plant_checkpoints")
        await assert_no_access()
        ended = await agentbus("restore", str(file), "--realm-dir", folder)
        assert ended.status == 0, ended.err
        await assert_no_access()
        subject = f"$SYS.REQ.ACCOUNT.{realm.offline('streams', Kind.ACCOUNT).public}.INFO"
        (accounts,) = await ask_servers(realm, [subject], int(time.time()), 10)
        assert decode(accounts["plant-1"]["jwt"])["nats"] == decode(realm.streams_jwt(0))["nats"]
        with pytest.raises(Unauthorized):
            await Identity.load(thief).connection().connect(timeout_s=0.5)
        async with Node(identity=Identity.load(writer)) as node:
            assert len(await (await Bucket.open(node.transport, "checkpoints", realm="plant")).keys()) == 20

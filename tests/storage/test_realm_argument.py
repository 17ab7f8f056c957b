"""Functions take the realm from a node or a context, and a check that finds nothing fails and creates nothing."""

import pytest

from agentbus import Agent, Node, on_start
from agentbus.conversations import Said
from agentbus.conversations.sessions import delete_session, list_sessions, read_session
from agentbus.errors import ConfigurationError, StorageFailed
from agentbus.ledger import Ed25519, InBucket, Log, download, verify
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.sharding import Journal, ShardJob, collect
from agentbus.storage import Bucket
from harness.nats_server import NatsServer


@pytest.fixture(params=["memory", pytest.param("nats", marks=pytest.mark.slow)])
async def node(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("broker")
    server = NatsServer(folder).start() if request.param == "nats" else None
    try:
        async with Node(server.url if server else f"memory://{folder.name}", realm="shop", name="bank") as node:
            yield node
    finally:
        if server:
            server.kill()


async def assert_no_bucket(node, name):
    with pytest.raises(StorageFailed):
        await node.transport.last(f"KV_{name}", f"$KV.{name}.>")


async def test_bucket_is_in_the_realm_of_a_node_or_context():
    class Opener(Agent):
        @on_start
        async def begin(self, ctx):
            self.bucket = await Bucket.open(ctx, "seats")

    async with Node("memory://realm-argument", realm="shop", agents=[opener := Opener()]) as node:
        assert opener.bucket.name == (await Bucket.open(node, "seats")).name == "shop_seats"
        assert (await Bucket.open(node.transport, "seats", realm="agentbus")).name == "agentbus_seats"
        assert (await Bucket.open(node, "seats", realm="agentbus")).name == "agentbus_seats"
        with pytest.raises(ConfigurationError, match="Pass a Node"):
            await Bucket.open(opener, "seats")


async def test_bucket_of_a_transport_requires_a_realm():
    async with Node("memory://realm-required", realm="shop") as node:
        with pytest.raises(ConfigurationError, match='pass realm="agentbus" to keep that data'):
            await Bucket.open(node.transport, "seats")
        for realm in "agentbus", "default", "shop":
            await assert_no_bucket(node, f"{realm}_seats")


async def test_sessions_are_in_the_realm_of_a_node(node):
    class Chat(Agent):
        @on_start
        async def begin(self, ctx):
            async with ctx.session("anna") as history:
                await history.add(Said(role="user", text="hello"))

    await node.add(Chat(), name="chat")
    assert [each.name for each in await list_sessions(node, "chat")] == ["anna"]
    assert len(await read_session(node, "chat", name="anna")) == 1
    assert await delete_session(node, "chat", "anna")
    assert await list_sessions(node) == ()


async def test_escrow_audit_needs_a_written_ledger(node):
    with pytest.raises(StorageFailed, match="'escrow' in the realm 'shop' is missing"):
        await audit(node)
    await assert_no_bucket(node, "shop_escrow-escrow")
    await Bucket.open(node, "escrow-empty")
    with pytest.raises(StorageFailed, match="no transactions"):
        await audit(node, "empty")
    await node.add(EscrowLedger(issuer="bank"))
    with pytest.raises(StorageFailed, match="no transactions"):
        await audit(node)
    await EscrowClient(node).open("first", "anna")
    report = await audit(node)
    assert (report.sound, report.transactions) == (True, {"first"})


async def test_collect_needs_a_job_with_inputs(node):
    job = ShardJob(name="sums", shards=2)
    with pytest.raises(StorageFailed):
        await collect(node, job)
    await (journal := Journal(node, job)).ensure()
    with pytest.raises(StorageFailed, match="has no inputs"):
        await collect(node, job)
    await journal.put(1, b"7", message_id="seven")
    assert [shard.inputs for shard in (await collect(node, job)).shards] == [0, 1]
    with pytest.raises(ConfigurationError, match=r"Journal\(node, job\)"):
        Journal(node.transport, job)


async def test_log_audit_needs_a_record(node, tmp_path):
    await (store := InBucket("log")).open(node)
    with pytest.raises(StorageFailed):
        await download(store, tmp_path / "missing")
    await assert_no_bucket(node, "shop_log")
    assert not verify(tmp_path / "missing").ok
    assert not verify(tmp_path).ok
    assert not list(tmp_path.iterdir())
    await (log := Log(store, Ed25519("shop/log"))).open()
    for size, records in enumerate(([], [b"one"])):
        await log.append(records)
        await log.seal()
        await download(store, tmp_path / str(size))
        assert verify(tmp_path / str(size)).ok == bool(size)

"""The format version of a realm, and the migration that the first node runs.

These tests remove the version from current streams. `tests/released/check_migration.py` uses the real releases.
"""

import asyncio
import json
from contextlib import asynccontextmanager

import nats
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from structlog.testing import capture_logs

from agentbus import Agent, Context, Node, StreamLimits, __version__, on
from agentbus.errors import ConfigurationError
from agentbus.runtime import _migration as migration
from agentbus.storage import Bucket
from agentbus.transports.nats._jetstream import JetStream
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import agentbus

LOG, DEAD, HISTORY = (f"agentbus_default_{kind}" for kind in ("log", "dead", "history"))
CHECKPOINTS = "KV_default_checkpoints"
VERSIONED = (HISTORY, CHECKPOINTS, LOG)
KEY, DAY_NS = "agentbus-format", 86400 * 10**9
USERS = """
authorization { users: [
  { user: admin, password: secret }
  { user: mute, password: secret, permissions: { publish: { deny: "$SRV.PING" } } }
  { user: reader, password: secret, permissions: { publish: { deny: "$JS.API.STREAM.UPDATE.*" } } }
] }
"""


class Shop(Agent):
    def __init__(self):
        self.orders = []

    @on(StringValue, durable="orders")
    async def take(self, order: StringValue, ctx: Context) -> None:
        self.orders.append(order.value)


class Broker:
    """A plain client that reads and changes the streams of the realm."""

    def __init__(self, url, client):
        self.url = url
        self.client = client

    async def call(self, name, body=None):
        return json.loads((await self.client.request(f"$JS.API.{name}", json.dumps(body or {}).encode(), 30)).data)

    async def config(self, stream):
        return (await self.call(f"STREAM.INFO.{stream}"))["config"]

    async def change(self, stream, **changes):
        assert "error" not in await self.call(f"STREAM.UPDATE.{stream}", await self.config(stream) | changes)

    async def versions(self):
        return [(await self.config(stream))["metadata"].get(KEY) for stream in VERSIONED]

    async def forget_versions(self):
        for stream in VERSIONED:
            await self.change(stream, metadata={})
        await self.change(LOG, max_age=DAY_NS, discard="old")

    async def answer_pings(self, **metadata):
        async def answer(ping):
            await ping.respond(json.dumps({"metadata": metadata}).encode())

        subscription = await self.client.subscribe("$SRV.PING", cb=answer)
        await self.client.flush()
        return subscription


@asynccontextmanager
async def realm_with_an_order(server, url):
    """Yield a broker on which one durable event waits."""
    client = await nats.connect(url)
    try:
        broker = Broker(url, client)
        async with Node(url, agents=[Shop()], durable=StreamLimits(max_age_s=86400.0)) as node:
            await Bucket.open(node, "checkpoints")
            await node.remove("shop")
            await node.publish(StringValue(value="tea"), durable=True)
            await until_history_exists(broker)
        yield broker
    finally:
        await client.close()
        server.kill()


async def until_history_exists(broker):
    """Wait for the history stream, which a node creates in the background."""
    async with asyncio.timeout(30):
        while "config" not in await broker.call(f"STREAM.INFO.{HISTORY}"):
            pass


@pytest.fixture
async def broker(tmp_path):
    server = NatsServer(tmp_path).start()
    async with realm_with_an_order(server, server.url) as broker:
        yield broker


@pytest.fixture
def no_ping_wait(monkeypatch):
    monkeypatch.setattr(migration, "PING_S", 0.0)


async def handle_the_order(url):
    shop = Shop()
    async with Node(url, agents=[shop]):
        await until(lambda: shop.orders == ["tea"])


async def test_new_realm_has_the_current_format_and_needs_no_migration(broker):
    assert await broker.versions() == ["8"] * 3
    pings = await broker.client.subscribe("$SRV.PING")
    await broker.client.flush()
    await handle_the_order(broker.url)
    await broker.client.flush()
    assert pings.pending_msgs == 0


@pytest.mark.parametrize("stream", VERSIONED)
async def test_any_outdated_stream_starts_the_migration(broker, no_ping_wait, stream):
    await broker.change(stream, metadata={"owner": "kept"})
    with capture_logs() as logs:
        await handle_the_order(broker.url)
    assert await broker.versions() == ["8"] * 3
    assert (await broker.config(stream))["metadata"]["owner"] == "kept"
    assert [entry["format_version"] for entry in logs if entry["event"] == "realm migrated"] == [8]


async def test_migration_keeps_waiting_events_and_their_payloads_from_being_dropped(broker, no_ping_wait):
    content = "agentbus_default_content"
    await broker.call(
        f"STREAM.CREATE.{content}", {"name": content, "subjects": ["default.content.>"], "max_age": DAY_NS}
    )
    await broker.forget_versions()
    async with Node(broker.url) as node:
        assert (await node.transport.stream_state(LOG)).limits.max_age_s == 86400
    for stream in (LOG, content):
        config = await broker.config(stream)
        assert (config["max_age"], config["discard"]) == (0, "new")
    await handle_the_order(broker.url)


@pytest.mark.slow
async def test_log_with_message_schedules_is_migrated_only_by_a_restore(broker, no_ping_wait, tmp_path):
    await broker.forget_versions()
    await broker.change(LOG, allow_msg_schedules=True, allow_rollup_hdrs=True)
    with pytest.raises(ConfigurationError, match=r"allow_msg_schedules.*agentbus backup"):
        await Node(broker.url).start()
    file = str(tmp_path / "realm.backup")
    assert (await agentbus("backup", file, "--url", broker.url)).status == 0
    for stream in (await broker.call("STREAM.NAMES"))["streams"]:
        await broker.call(f"STREAM.DELETE.{stream}")
    assert (await agentbus("restore", file, "--url", broker.url)).status == 0
    assert (await broker.config(LOG))["discard"] == "new"
    await handle_the_order(broker.url)


@pytest.mark.parametrize(("days", "days_afterwards"), [(7, 0), (1, 0), (30, 30)], ids=["default", "log's", "chosen"])
async def test_migration_keeps_dead_letters_from_being_dropped(broker, no_ping_wait, days, days_afterwards):
    await broker.forget_versions()
    await broker.change(DEAD, max_age=days * DAY_NS, discard="old")
    async with Node(broker.url):
        config = await broker.config(DEAD)
    assert (config["max_age"], config["discard"]) == (days_afterwards * DAY_NS, "new")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("version", "named"), [({"framework_version": "0.5.0"}, r"till \(0.5.0\)"), ({}, r"till \(0.1.0\)")]
)
async def test_migration_is_refused_while_an_old_node_runs(broker, version, named):
    await broker.forget_versions()
    old_node = await broker.answer_pings(framework="agentbus", realm="default", node="till", **version)
    with pytest.raises(ConfigurationError, match=f"{named}. Stop them"):
        await Node(broker.url, agents=[Shop()]).start()
    assert await broker.versions() == [None] * 3
    await old_node.unsubscribe()
    await handle_the_order(broker.url)


@pytest.mark.slow
async def test_migration_ignores_current_nodes_other_realms_and_other_frameworks(broker):
    await broker.forget_versions()
    await broker.answer_pings(framework="agentbus", realm="default", node="new", framework_version=__version__)
    await broker.answer_pings(framework="agentbus", realm="elsewhere", node="old")
    await broker.answer_pings(language="go")
    await handle_the_order(broker.url)


async def test_several_nodes_migrate_at_once(broker, no_ping_wait):
    await broker.forget_versions()
    shops = [Shop() for _ in range(6)]
    nodes = [Node(broker.url, agents=[shop]) for shop in shops]
    try:
        await asyncio.gather(*(node.start() for node in nodes))
        await until(lambda: [order for shop in shops for order in shop.orders] == ["tea"])
    finally:
        await asyncio.gather(*(node.stop() for node in nodes))
    assert await broker.versions() == ["8"] * 3


@pytest.mark.parametrize("interrupted_at", [DEAD, *VERSIONED])
async def test_interrupted_migration_is_completed_by_the_next_node(broker, no_ping_wait, monkeypatch, interrupted_at):
    await broker.forget_versions()
    await broker.change(DEAD, max_age=7 * DAY_NS)
    change = JetStream.change

    async def change_until_interrupted(self, stream, changed, timeout_s):
        if stream == interrupted_at:
            asyncio.current_task().cancel()
        await change(self, stream, changed, timeout_s)

    with monkeypatch.context() as patch:
        patch.setattr(JetStream, "change", change_until_interrupted)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.ensure_future(Node(broker.url).start())
    assert None in await broker.versions()
    async with Node(broker.url):
        assert (await broker.config(DEAD))["max_age"] == 0
    assert await broker.versions() == ["8"] * 3


@pytest.mark.parametrize("stream", VERSIONED)
async def test_node_refuses_a_newer_format(broker, stream):
    await broker.forget_versions()
    await broker.change(stream, metadata={KEY: "9"})
    with pytest.raises(ConfigurationError, match=r"has format version 9, .* Install the newer version"):
        await Node(broker.url, agents=[Shop()]).start()
    assert "8" not in await broker.versions()


@pytest.mark.slow
@pytest.mark.parametrize(("user", "permission"), [("mute", r"\$SRV.PING"), ("reader", r"STREAM.UPDATE")])
async def test_user_without_a_permission_does_not_open_unmigrated_storage(tmp_path, no_ping_wait, user, permission):
    server = NatsServer(tmp_path, extra=USERS).start()
    admin, limited = (server.url.replace("//", f"//{name}:secret@") for name in ("admin", user))
    async with realm_with_an_order(server, admin) as broker:
        await broker.forget_versions()
        async with Node(limited) as node:
            with pytest.raises(ConfigurationError, match=f"(?s)a permission is missing .*{permission}.* Start"):
                await Bucket.open(node, "checkpoints")
        assert await broker.versions() == [None] * 3
        await handle_the_order(admin)
        async with Node(limited) as node:
            await Bucket.open(node, "checkpoints")


@pytest.mark.slow
@pytest.mark.parametrize(("metadata", "status"), [({}, 0), ({KEY: "9"}, 1)], ids=["older", "newer"])
async def test_restore_migrates_an_older_backup_and_refuses_a_newer_one(broker, tmp_path, metadata, status):
    for stream in VERSIONED:
        await broker.change(stream, metadata=metadata)
    file = str(tmp_path / "realm.backup")
    assert (await agentbus("backup", file, "--url", broker.url)).status == 0
    for stream in (await broker.call("STREAM.NAMES"))["streams"]:
        await broker.call(f"STREAM.DELETE.{stream}")
    restored = await agentbus("restore", file, "--url", broker.url)
    assert restored.status == status
    if status:
        assert "the backup has format version 9" in restored.err
        assert not (await broker.call("STREAM.NAMES"))["streams"]
    else:
        assert await broker.versions() == ["8"] * 3
        await handle_the_order(broker.url)

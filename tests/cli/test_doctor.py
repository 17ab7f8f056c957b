"""``agentbus doctor`` finds what a realm lacks, changes nothing, and is satisfied after its remedies."""

import asyncio
import json
import os
import time
from contextlib import asynccontextmanager
from pathlib import Path

import nats
import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Agent, Node, __version__
from agentbus.security.realm import _account_jwts as account_jwts
from agentbus.security.realm import _permissions as separation
from agentbus.security.realm._operator_records import undelivered
from harness.folders import map_files
from harness.nats_server import NatsServer
from harness.realm_servers import World
from harness.waiting import poll_until
from tests.cli import forked
from tests.cli.commands import ROOT

pytestmark = pytest.mark.slow

DEAD, LOG, DAY_NS = "agentbus_default_dead", "agentbus_default_log", 86400 * 10**9


async def agentbus(*words):
    command = ["agentbus", *map(str, words), "--json"]
    return await asyncio.to_thread(forked.run, command, cwd=ROOT, env=os.environ, timeout_s=150)


async def doctor(*words):
    done = await agentbus("doctor", *words, "--timeout", "10")
    findings = [json.loads(line) for line in done.stdout.splitlines()]
    assert done.returncode == bool(findings), done.stderr
    return findings


@pytest.fixture
def server(tmp_path):
    server = NatsServer(tmp_path).start()
    yield server
    server.kill()


async def stream(server, name, **changes):
    """The settings of a stream, after a plain client has changed some."""
    client = await nats.connect(server.url)
    try:
        config = json.loads((await client.request(f"$JS.API.STREAM.INFO.{name}", b"", 30)).data)["config"]
        if changes:
            body = json.dumps({**config, **changes}).encode()
            config = json.loads((await client.request(f"$JS.API.STREAM.UPDATE.{name}", body, 30)).data)["config"]
        return config
    finally:
        await client.close()


@asynccontextmanager
async def publisher(server, **options):
    async with Node(server.url, **options) as node:
        await node.publish(BytesValue(), durable=True, timeout_s=30)
        yield


async def test_doctor_names_outdated_streams_and_a_new_node_updates_them(server):
    async with publisher(server):
        pass
    unmigrated = {"metadata": {}, "allow_batched": False}
    before = await stream(server, DEAD, max_age=7 * DAY_NS), await stream(server, LOG, **unmigrated)
    assert [finding["problem"] for finding in await doctor("--url", server.url)] == [
        f"Stream {LOG} has outdated settings: allow_batched.",
        f"The realm has not been migrated to {__version__}.",
        f"Dead letters in stream {DEAD} expire after 7 days.",
    ]
    assert (await stream(server, DEAD), await stream(server, LOG)) == before
    async with publisher(server):
        pass
    assert await doctor("--url", server.url) == []


async def test_doctor_names_a_server_without_jetstream(tmp_path):
    server = NatsServer(tmp_path, jetstream=False).start()
    try:
        (finding,) = await doctor("--url", server.url)
    finally:
        server.kill()
    assert finding["remedy"] == "Enable JetStream for this account, and restart the server."


async def test_one_push_gives_an_older_realm_on_one_server_all_that_it_lacks(tmp_path, monkeypatch):
    with monkeypatch.context() as older:
        present = account_jwts.permissions
        older.setattr(separation, "KINDS", tuple(kind for kind in separation.KINDS if kind != "content"))
        older.setattr(
            account_jwts, "permissions", lambda layout: {**present(layout), "observer": present(layout)["joiner"]}
        )
        world = World(tmp_path / "my plant")
    place = world.realm.folder

    async def has_delivered():
        return not await undelivered(world.realm, int(time.time()), timeout_s=60)

    world.start()
    try:
        files = {path: data for path, data in map_files(Path.read_bytes, place).items() if path.suffix != ".log"}
        findings = await doctor(place)
        assert [finding["problem"] for finding in findings[:5]] == [
            "Server plant-1 has outdated permissions for the roles observer.",
            "On server plant-1, the nodes' account does not import plant.content.>.",
            "On server plant-1, the streams' account does not export plant.content.>.",
            "No enroller answers, so no node can join, and identities will expire.",
            "Stream agentbus_plant_log does not exist.",
        ]
        assert findings[0]["remedy"] == f"Run: agentbus realm push '{place}'"
        assert {path: path.read_bytes() for path in files} == files

        assert (await agentbus("realm", "push", place)).returncode == 0
        async with world.enroller(), world.node("camera") as camera:
            await camera.publish(BytesValue(value=bytes(2_000_000)), durable=True, timeout_s=60.0)
            (tmp_path / "data").mkdir()
            (tmp_path / "data/realm").symlink_to(place)  # as in the data folder of `agentbus server --secure`
            await poll_until(has_delivered)  # The enroller stores the folder's records after its start.
            assert await doctor(tmp_path / "data") == []

        world.realm.renew(int(time.time()) + 60)
        settings = world.realm.server() / "server.conf"
        settings.write_text(settings.read_text().replace("max_connections: 4096", "max_connections: 9000"))
        finding, _no_enroller, unsent = await doctor(place)
        assert unsent["problem"].startswith("The enrollers have not received")
        assert finding["problem"].endswith("from its files: max_connections, certificate.")
        assert finding["remedy"].startswith("Restart it")
    finally:
        world.stop()


async def test_doctor_says_that_a_mistyped_realm_has_no_nodes(server):
    async with Node(server.url, realm="city", agents=[Agent()]):
        done = await agentbus("doctor", "--url", server.url, "--realm", "ctiy", "--timeout", "10")
    assert "No agent of the realm ctiy answered, so no node was checked." in done.stderr
    assert "Agents run in these realms: city." in done.stderr


async def test_doctor_refuses_a_folder_together_with_a_realm(tmp_path):
    done = await agentbus("doctor", tmp_path, "--realm", "other")
    assert (done.returncode, "Leave out --realm" in done.stderr) == (2, True)

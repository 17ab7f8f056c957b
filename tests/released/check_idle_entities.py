"""Idle copies run with the permissions of 0.4.0, and beside a copy of 0.4.0: ``make released``."""

import asyncio
import json
import os
from pathlib import Path

from agentbus.entities._codec import EntityCopy
from agentbus.security.realm import RealmFolder
from agentbus.storage import Bucket
from bench._harness.realm_servers import World
from bench._harness.waiting import poll_until
from tests.cli import tabs
from tests.cli.commands import agentbus, finish, start

from .check_rollups import PROGRAM as ENROLLER

COPY = """
import asyncio, runpy, sys
from agentbus import Node
from agentbus.security import Credentials, Identity

async def main():
    agents = {"tabs": runpy.run_path(sys.argv[1])["Tabs"]()}
    async with Node(identity=Identity(Credentials.load("old.json")), agents=agents):
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


async def test_copies_store_heartbeats_only_beside_a_released_copy(tmp_path):
    release = {**os.environ, "PYTHONPATH": str(Path(os.environ["AGENTBUS_RELEASED"], "9c994d1a"))}

    async def released(*words):
        ended = await finish(await start(*words, cwd=tmp_path, env=release))
        assert ended.status == 0, ended.err

    world = World(tmp_path / "unused")
    await released("-m", "agentbus", "realm", "init", "realm", "--name=plant", f"--port={world.port}", "--entity=tabs")
    world.realm = RealmFolder(tmp_path / "realm")
    world.credentials("old", names=["tabs"]).save(tmp_path / "old.json")
    world.credentials("admin", "operator").save(tmp_path / "admin.json")
    world.start()
    try:
        await released("-c", ENROLLER, "enroller")
        a, b = (world.node(name, {"tabs": tabs.Tabs()}, names=["tabs"]) for name in "ab")
        async with a, b:
            bucket = await Bucket.open(a, "entity-tabs")
            subject = f"$KV.plant_entity-tabs.copy.{a.epoch:x}"

            async def has_stopped_storing():
                stored = await a.transport.last(bucket.stream, subject)
                return a.bus.clock_us() / 1e6 - stored.time_s > 5

            async def holders():
                ended = await agentbus("entity", "ls", "--json", "--identity=admin.json", cwd=tmp_path)
                assert ended.status == 0, ended.err
                return json.loads(ended.out)["holders"]

            await poll_until(has_stopped_storing, timeout_s=120)
            assert await holders() == {"a": 8, "b": 8}

            old = await start("-c", COPY, tabs.__file__, cwd=tmp_path, env=release, stdin=asyncio.subprocess.PIPE)
            shares = {}

            async def has_run_for_ten_heartbeats():
                for key in await bucket.keys("copy.*"):
                    entry = await bucket.get(key)
                    if (copy := EntityCopy.FromString(entry.value)).node == "old" and copy.partitions:
                        shares[entry.revision] = len(copy.partitions)
                return len(shares) >= 10

            try:
                await poll_until(has_run_for_ten_heartbeats, timeout_s=120)
                assert max(shares.values()) <= 6  # It has never taken the other copies for dead.
                for guest in "abcdefgh":
                    await tabs.charge(a, guest, 5)
                    assert await tabs.balance(b, guest) == 5
            finally:
                old.kill()
                await old.wait()
            await poll_until(has_stopped_storing, timeout_s=120)
            assert await holders() == {"a": 8, "b": 8}
    finally:
        world.stop()

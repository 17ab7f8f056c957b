"""An entity changes beside copies of f4ffef15, and on their data: ``make released``."""

import asyncio
import os
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.testing import Cluster
from bench._harness.machine_fleet import eventually
from tests.cli.commands import agentbus
from tests.entities.releases.shop import BOUGHT, KEYS, PAID, Cents, Paid, handled, message, release, send, stored

PROGRAM = """
import asyncio, sys
from agentbus import Message, Node, on, rpc
from agentbus.entities import Entity

class Bought(Message, package="releases"):
    email: str

class Raw(Message, package="releases"):
    key: str
    state: bytes

class Cents(Message, package="releases"):
    cents: int

class Shop(Entity):
    state = Cents

    @on(Bought, key="email")
    async def buy(self, bought, ctx):
        pass

    @rpc(Raw, Raw, key="key")
    async def raw(self, raw, ctx):
        ctx.state.MergeFromString(raw.state)
        return Raw(state=ctx.state.SerializeToString())

async def main():
    async with Node(sys.argv[1], name="released", agents=[Shop()]):
        print("started", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""
Mills = message(mills=int)


@pytest.fixture
async def url():
    async with Cluster(1) as cluster:
        yield cluster.url


@asynccontextmanager
async def released_copy(folder, url, program=PROGRAM, commit="f4ffef15"):
    environment = {**os.environ, "PYTHONPATH": str(Path(os.environ["AGENTBUS_RELEASED"], commit))}
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, url, cwd=folder, env=environment, stdin=pipe, stdout=pipe
    )
    try:
        assert await process.stdout.readline() == b"started\n"
        yield
    finally:
        process.stdin.close()
        await process.communicate()


async def test_a_new_version_excludes_a_released_copy_and_converts_its_states(tmp_path, url):
    def upgrade(self, state, version):
        return Mills(mills=10 * Cents.FromString(state).cents)

    async with released_copy(tmp_path, url):
        async with Node(url, agents=release()) as unchanged:
            for key in KEYS:
                await stored(unchanged, key, Cents(cents=5))
        async with Node(url, agents=release(state=Mills, state_version=2, upgrade_state=upgrade)) as new:
            assert '"state_version": 1' in (await agentbus("entity", "show", "shop", "k0", f"--url={url}")).out
            assert {Mills.FromString(await stored(new, key)).mills for key in KEYS * 2} == {50}
        assert "cannot be removed" in (await agentbus("entity", "rm-type", "shop", "state:2", f"--url={url}")).err


async def test_a_missing_field_of_a_released_copy_only_warns_and_can_be_retired(tmp_path, url, caplog):
    async with released_copy(tmp_path, url), Node(url) as web:
        await stored(web, "k", Cents(cents=5))
    async with Node(url, agents=release(state=Mills)) as node:
        assert Cents.FromString(await stored(node, "k")).cents == 5
    assert "may misread stored states" in caplog.text
    async with Node(url, agents=release(state=Mills, retired_fields=("cents",))) as node:
        assert await stored(node, "k") == b""


async def test_a_rollback_to_a_released_copy_discards_no_event(tmp_path, url):
    both = {"buy": BOUGHT, "pay": PAID}
    command = "entity", "rm-type", "shop", "releases.Paid", f"--url={url}"
    async with Node(url) as web:
        async with released_copy(tmp_path, url):
            async with Node(url, agents=release(both)):
                pass
            await send(web, Paid, range(5))
            assert "are waiting" in (await agentbus(*command)).err
            assert "cannot keep events" in (await agentbus(*command, "--keep")).err
        async with Node(url, agents=release()):
            await eventually(lambda: agentbus(*command, "--keep"), lambda ended: ended.status == 0)
            await eventually(web.dead_letters.ls, lambda letters: len(letters) == 5)
        async with Node(url, agents=release(both)):
            await agentbus("dead", "retry", "--all", f"--url={url}")
            await eventually(lambda: handled(web, "pay"), lambda numbers: numbers == [*range(5)])

"""An entity changes on the data of f4ffef15, which has stored no declarations: ``make released``."""

import pytest

from agentbus import Node
from tests.cli.commands import agentbus
from tests.entities import journal
from tests.entities.journal import Journal, lines
from tests.entities.releases.shop import KEYS, Cents, message, release, stored
from tests.entities.test_series import Billing, series

from .releases import run, source_of

SHOP = """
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
        ctx.state.cents = 5
        return raw

async def main(url, *keys):
    async with Node(url, name="released", agents=[Shop()]) as node:
        for key in keys:
            await node.request(Raw(key=key), Raw, to="shop", timeout_s=60)

asyncio.run(main(*sys.argv[1:]))
"""
JOURNAL = f"""
import asyncio, sys
from agentbus import Node
from {journal.__name__} import Journal, lines

async def main(url):
    async with Node(url, agents=[Journal()]) as node:
        await lines(node, "k", "old", timeout_s=60)

asyncio.run(main(*sys.argv[1:]))
"""
PUBLISHER = """
import asyncio, sys
from agentbus import Message, Node

class Note(Message, package="journal"):
    key: str
    text: str

async def main(url):
    async with Node(url) as node:
        await node.publish(Note(key="k", text="old"), durable=True, timeout_s=60)

asyncio.run(main(*sys.argv[1:]))
"""
Mills = message(mills=int)


@pytest.fixture
def url(server):
    run(source_of("f4ffef15"), "-c", SHOP, server.url, *KEYS)
    return server.url


async def test_a_new_state_version_converts_the_states_of_the_release(url):
    def upgrade(self, state, version):
        return Mills(mills=10 * Cents.FromString(state).cents)

    async with Node(url, agents=release(state=Mills, state_version=2, upgrade_state=upgrade)) as new:
        assert '"state_version": 1' in (await agentbus("entity", "show", "shop", "k0", f"--url={url}")).out
        assert {Mills.FromString(await stored(new, key)).mills for key in KEYS * 2} == {50}
        assert "cannot be removed" in (await agentbus("entity", "rm-type", "shop", "state:2", f"--url={url}")).err


async def test_a_missing_field_of_the_release_only_warns_and_can_be_retired(url, caplog):
    async with Node(url, agents=release(state=Mills)) as node:
        assert Cents.FromString(await stored(node, "k0")).cents == 5
    assert "may misread stored states" in caplog.text
    async with Node(url, agents=release(state=Mills, retired_fields=("cents",))) as node:
        assert await stored(node, "k0") == b""


async def test_a_key_of_a_release_without_series_gets_its_first_series(server):
    run(source_of("9c994d1a"), "-c", JOURNAL, server.url)
    async with Node(server.url, agents={"journal": Billing([], start=series(cron="0 0 29 2 *"))}) as node:
        assert await lines(node, "k", "start", timeout_s=60) == ["old", "start"]
    assert '"cron": "0 0 29 2 *"' in (await agentbus("entity", "show", "journal", "k", f"--url={server.url}")).out


async def test_a_new_entity_reads_the_log_of_a_release_without_entities(server):
    run(source_of("abe12dce"), "-c", PUBLISHER, server.url)
    async with Node(server.url, agents=[Journal()]) as node:
        assert await lines(node, "k", "new", timeout_s=60) == ["old", "new"]

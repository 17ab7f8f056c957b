"""Tools in a realm of identities: enrolled agents need no further permission."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

from agentbus import Agent, Node
from agentbus.conversations.tools import as_tool, find, tool
from agentbus.security import Identity, KeyPair
from agentbus.security.approvals import Approvals
from agentbus.security.realm._creation import create
from agentbus.security.realm._identity_issuer import Wanted
from agentbus.security.realm._permissions import Layout
from agentbus.testing import RealmCluster
from agentbus.testing._nats_cluster import free_ports
from harness.realm_servers import World
from tests.security.approvals.world import ANNA, say, waiting

from .world import Library, Talker


async def test_enrolled_agents_find_and_call_tools(tmp_path: Path) -> None:
    now_s = int(time.time())
    realm = create(tmp_path / "realm", Layout(realm="town"), now_s=now_s, servers=1, ports=free_ports(1))

    def node(name: str, agent: Agent) -> Node:
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=name, role="agent", names=(name,))
        return Node(identity=Identity(realm.enroll(pair, wanted, now_s, 600)), agents={name: agent})

    talker = Talker()
    async with RealmCluster(realm), node("library", Library()), node("talker", talker):
        (lend,) = await find(talker.ctx, "loans")
        assert await lend.call('{"title": {"name": "Momo"}}', talker.ctx) == '{"name":"Momo for talker"}'


class Shop(Talker):
    @tool(approval="spending")
    async def order(self, item: str) -> str:
        """Orders something."""
        return f"ordered: {item}"


async def test_an_enrolled_desk_keeps_questions_and_answers(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.start()

    def office(shop: Shop) -> Node:
        return world.node("office", {"shop": shop, "approvals": Approvals([ANNA.public])}, names=("shop", "approvals"))

    async def call(shop: Shop) -> str:
        return await as_tool(shop.order).call('{"item": "a boat"}', shop.ctx)

    try:
        async with world.enroller():
            first, second = Shop(), Shop()
            async with office(first) as node:
                asked = asyncio.create_task(call(first))
                while not await waiting(node, desks=1):
                    pass
            assert "not called" in await asked
            async with office(second) as node:
                while not (found := await waiting(node, desks=1)):
                    pass
                assert (await say(node, *found[0], desks=1)).error == ""
                assert await call(second) == "ordered: a boat"
                assert "permission" not in node.transport.statistics().errors  # type: ignore[attr-defined]
    finally:
        world.stop()

"""Copies over a real nats-server, with membership, and in a realm with identities."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.content._cid import Cid
from agentbus.membership import Membership, local
from harness.nats_server import NatsServer
from harness.realm_servers import World
from harness.waiting import until
from tests.security.realm.conftest import world, worlds

pytestmark = pytest.mark.slow

__all__ = ["world", "worlds"]

DATA = os.urandom(3_000_000)


def keepers(nodes: Sequence[Node], cid: str) -> list[str]:
    """The nodes whose stores have it and keep it."""
    trees = {node.name: node.content_door.station().store().trees(root=Cid.parse(cid)) for node in nodes}
    return [name for name, found in trees.items() if any(tree.complete and tree.pinned for tree in found)]


async def test_copies_are_replaced_when_a_node_dies(tmp_path: Path) -> None:
    server = NatsServer(tmp_path, jetstream=False).start()
    nodes = [
        Node(server.url, name=f"n{number}", agents=[Membership(local())], content=tmp_path / f"n{number}")
        for number in range(4)
    ]
    try:
        await asyncio.gather(*(node.start() for node in nodes))
        assert all(node.content for node in nodes)
        cid = await nodes[0].content.put(DATA, replicas=3)
        await nodes[0].content.wait_for_replicas(cid)
        kept = keepers(nodes, cid)
        assert len(kept) == 3
        await until(lambda: all(len({peer.node for peer in node.peers.alive()}) == 4 for node in nodes))
        await nodes[0].abort()
        left = nodes[1:]
        await until(lambda: len(keepers(left, cid)) == 3)
        async with left[0].content.open(cid) as file:
            assert await file.read() == DATA
    finally:
        await asyncio.gather(*(node.stop() for node in nodes))
        server.stop(kill=True)


async def test_copies_of_restricted_content_go_to_its_readers_alone(world: World, tmp_path: Path) -> None:
    nodes = [
        Node(identity=world.identity(name, "agent", (name,)), content=tmp_path / name)
        for name in ("anna", "bert", "carl", "owner")
    ]
    try:
        await asyncio.gather(*(node.start() for node in nodes))
        assert all(node.content for node in nodes)
        owner = nodes[-1]
        restricted = await owner.content.put(DATA, readers=["anna", "carl"], replicas=3)
        await owner.content.wait_for_replicas(restricted)
        assert keepers(nodes, restricted) == ["anna", "carl", "owner"]
    finally:
        await asyncio.gather(*(node.stop() for node in nodes))

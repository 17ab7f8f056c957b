"""A node opens its store late, and without being asked only where copies are to be kept."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.errors import Closed


@pytest.mark.parametrize("replicas", [1, 2])
async def test_only_a_node_with_copies_to_keep_opens_its_store_by_itself(tmp_path: Path, replicas: int) -> None:
    async with Node("memory://hall", content=tmp_path) as node:
        await node.content.put(b"data", replicas=replicas)
    async with Node("memory://hall", content=tmp_path) as node:
        node.content_door.look_after_copies()
        assert node.content_door.opened == (replicas > 1)


async def test_stopped_node_does_not_open_its_store_again(tmp_path: Path) -> None:
    async with Node("memory://hall", content=tmp_path) as node:
        station = node.content_door.station()
    with pytest.raises(Closed, match="node was stopped"):
        await asyncio.to_thread(station.store)

"""Content with blocks that were damaged on the disk is fetched again."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.content._add import blocks
from agentbus.content._cid import Cid
from agentbus.errors import ContentNotFound
from tests.content.store.blocks import damage

DATA = bytes(range(256)) * 12_000


@pytest.mark.parametrize("pinned", [True, False])
@pytest.mark.parametrize("number", [0, 2])
async def test_damaged_block_is_fetched_again(tmp_path: Path, number: int, *, pinned: bool) -> None:
    async with (
        Node("memory://repair", content=tmp_path / "a") as there,
        Node("memory://repair", content=tmp_path / "b") as node,
    ):
        cid = await there.content.put(DATA)
        await (node.content.pin if pinned else node.content.fetch)(cid)
        store = await asyncio.to_thread(node.content_door.station().store)
        root = Cid.parse(cid)
        damage(store, list(blocks(root, lambda each: store.get(each) or b""))[number])
        async with node.content.open(cid) as file:
            assert await file.read() == DATA
        await node.content.save(cid, tmp_path / "saved")
        assert [tree.pinned for tree in store.trees(root=root) if tree.complete] == [pinned]


async def test_damage_that_is_found_while_saving_is_repaired_at_the_next_attempt(tmp_path: Path) -> None:
    async with (
        Node("memory://repair", content=tmp_path / "a") as there,
        Node("memory://repair", content=tmp_path / "b") as node,
    ):
        cid = await there.content.put(DATA)
        await node.content.fetch(cid)
        store = await asyncio.to_thread(node.content_door.station().store)
        damage(store, list(blocks(Cid.parse(cid), lambda each: store.get(each) or b""))[1])
        with pytest.raises(ContentNotFound, match="Try again"):
            await node.content.save(cid, tmp_path / "saved")
        await node.content.save(cid, tmp_path / "saved")
        assert (tmp_path / "saved").read_bytes() == DATA

"""Finding and repairing damaged blocks."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from agentbus import Node
from agentbus.content._cid import RAW, Cid, cid_of
from harness.waiting import until
from tests.content.store.blocks import damage

DATA = Random(1).randbytes(3 << 20)
BLOCK = cid_of(RAW, DATA[1 << 20 : 2 << 20])


def store_of(node):
    return node.content_door.station().store()


@pytest.fixture
async def nodes(tmp_path):
    async with (
        Node("memory://verify", content=tmp_path / "owner") as owner,
        Node("memory://verify", content=tmp_path / "other") as other,
    ):
        yield owner, other


@pytest.mark.parametrize("fault", ["leaf", "root", "file"])
async def test_verify_finds_damage_and_repairs_it_from_another_node(nodes, tmp_path, fault):
    owner, other = nodes
    cid = await owner.content.put(DATA, public=True)
    await other.content.fetch(cid)
    assert (await owner.content.verify()).ok
    if fault == "file":
        for segment in (tmp_path / "owner" / "segments").iterdir():
            segment.unlink()
    else:
        damage(store_of(owner), BLOCK if fault == "leaf" else Cid.parse(cid))
    found = await owner.content.verify()
    assert (found.blocks, found.damaged_blocks) == (4, 4 if fault == "file" else 1)
    assert [str(tree.root) for tree in found.damaged] == [cid]
    assert (await owner.content.verify(repair=True)).ok
    assert (await owner.content.verify()).ok
    assert [(tree.public, tree.pinned) for tree in store_of(owner).trees() if tree.pinned] == [(True, True)]
    await owner.content.save(cid, tmp_path / "saved")
    assert (tmp_path / "saved").read_bytes() == DATA


@pytest.mark.parametrize("noticed", [False, True])
async def test_adding_again_repairs_all_content_with_the_block(nodes, noticed):
    owner, _ = nodes
    cid = await owner.content.put(DATA)
    longer = Cid.parse(await owner.content.put(DATA + b"more"))
    damage(store_of(owner), BLOCK)
    if noticed:
        assert store_of(owner).get(BLOCK) is None
    await owner.content.put(DATA)
    assert (await owner.content.verify()).ok
    await owner.content.remove(cid)
    assert [tree.root for tree in store_of(owner).holds(BLOCK, "default")] == [longer]


async def test_holder_checks_and_logs_a_rejected_block(nodes, caplog):
    owner, other = nodes
    cid = await owner.content.put(DATA)
    damage(store_of(owner), BLOCK)
    fetch = asyncio.create_task(other.content.fetch(cid))
    await until(lambda: "a block is damaged on this disk" in caplog.text)
    fetch.cancel()
    await asyncio.wait([fetch])
    assert str(BLOCK) in caplog.text
    assert [str(tree.root) for tree in store_of(owner).damaged()] == [cid]

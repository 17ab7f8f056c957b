"""A reader seeks, and fetches only the blocks that it reads."""

from __future__ import annotations

import asyncio
import os
import threading
from contextlib import closing
from random import Random

import pytest

from agentbus import Node
from agentbus.content._cid import Cid
from agentbus.content._file_dag import FileWalk
from agentbus.content._file_reader import Reader
from agentbus.content.store import BlockStore
from agentbus.content.transfer import _downloader as fetcher
from agentbus.errors import ContentNotFound
from tests.content.store.blocks import stored

MIB = 1 << 20
DATA = Random(1).randbytes(12 * MIB + 100)


@pytest.fixture
async def remote(tmp_path):
    """A node, and the address of a file that another node has."""
    async with (
        Node("memory://seek", content=tmp_path / "holder") as holder,
        Node("memory://seek", content=tmp_path / "reader") as node,
    ):
        yield node, await holder.content.put(DATA)


async def test_footer_costs_only_its_blocks(remote, tmp_path):
    node, cid = remote
    async with node.content.open(cid) as file:
        assert await file.size() == len(DATA)
        assert await file.seek(-8, os.SEEK_END) == len(DATA) - 8
        assert await file.read() == DATA[-8:]
        await file.seek(-5000, os.SEEK_CUR)
        assert await file.read(4992) == DATA[-5000:-8]
    assert MIB < stored(tmp_path / "reader") < MIB + 2000


async def test_first_chunk_costs_one_block(remote, tmp_path):
    node, cid = remote
    async with node.content.open(cid) as file:
        chunks = aiter(file)
        assert await anext(chunks) == DATA[:MIB]
        await chunks.aclose()
    assert stored(tmp_path / "reader") < MIB + 2000


async def test_reader_agrees_with_a_file_at_any_position(remote):
    node, cid = remote
    rng, position = Random(2), 0
    async with node.content.open(cid) as file:
        for _ in range(60):
            if rng.random() < 0.6:
                near = rng.choice([position, rng.randrange(15) * MIB])
                position = await file.seek(max(near + rng.randrange(-200, 200), 0))
            count = rng.choice([0, 1, 300, MIB, 2 * MIB + 1])
            expected = DATA[position : position + count]
            assert await file.read(count) == expected
            position += len(expected)
            assert await file.tell() == position
        await file.seek(5 * MIB + 1)
        assert b"".join([chunk async for chunk in file]) == DATA[5 * MIB + 1 :]
        with pytest.raises(ValueError, match="before the start"):
            await file.seek(-1)


@pytest.mark.parametrize("how", ["read", "iterate", "pieces"])
async def test_file_that_was_read_completely_is_a_complete_copy(remote, tmp_path, how):
    node, cid = remote
    async with node.content.open(cid) as file:
        if how == "iterate":
            parts = [chunk async for chunk in file]
        else:
            parts = [await file.read(-1 if how == "read" else MIB) for _ in range(13)]
    assert b"".join(parts) == DATA
    (tree,) = node.content_door.station().store().trees(root=Cid.parse(cid))
    assert (tree.complete, tree.size) == (True, stored(tmp_path / "reader"))


@pytest.mark.parametrize("count", [MIB, -1])
async def test_a_failed_read_can_be_repeated_when_the_holder_is_back(tmp_path, monkeypatch, count):
    async with (
        Node("memory://seek", content=tmp_path / "holder") as holder,
        Node("memory://seek", content=tmp_path / "reader") as node,
    ):
        cid = await holder.content.put(DATA)
        async with node.content.open(cid) as file:
            assert await file.read(10) == DATA[:10]
            await holder.content.remove(cid)
            with monkeypatch.context() as patch:
                patch.setattr(fetcher, "GONE_S", 0.3)
                patch.setattr(fetcher, "NOBODY_S", 0.3)
                with pytest.raises(ContentNotFound):
                    await file.read(count)
            await holder.content.put(DATA)
            assert await file.read(count) == DATA[10:][: None if count < 0 else count]


async def test_a_cancelled_read_loses_no_bytes(tmp_path):
    async with Node("memory://seek", content=tmp_path / "store") as node:
        root = Cid.parse(await node.content.put(DATA[: 3 * MIB]))
    entered, release = threading.Event(), threading.Event()
    with closing(BlockStore(tmp_path / "store", limit=1 << 30)) as store:

        def slow_disk(cid):
            entered.set()
            release.wait(30)
            return store.get(cid)

        file = Reader(FileWalk(root), slow_disk, None)
        reading = asyncio.create_task(file.read(MIB))
        await asyncio.to_thread(entered.wait, 30)
        reading.cancel()
        await asyncio.wait((reading,))
        release.set()
        assert await file.read() == DATA[: 3 * MIB]

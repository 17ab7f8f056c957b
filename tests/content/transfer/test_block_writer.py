"""Blocks of a download on their way into the store."""

from __future__ import annotations

import asyncio
from pathlib import Path

from agentbus.content._cid import RAW, cid_of
from agentbus.content.store import BlockStore, Tree
from agentbus.content.transfer._block_writer import SAVE_S, BlockWriter
from agentbus.content.transfer._model import Block

NAME = "fetch"


class Loop(asyncio.SelectorEventLoop):
    """Its clock says what the test sets."""

    now = 0.0

    def time(self) -> float:
        return self.now


async def saved() -> int:
    """Waits until nothing is being saved. Returns how many commits were under way."""
    tasks = [task for task in asyncio.all_tasks() if task.get_name() == f"{NAME}: save"]
    await asyncio.gather(*tasks)
    return len(tasks)


def test_blocks_are_saved_after_a_second(tmp_path: Path) -> None:
    store, other = (BlockStore(tmp_path, limit=1 << 30) for _ in range(2))
    data = b"few bytes"
    cid = cid_of(RAW, data)
    tree = Tree(realm="hall", root=cid)

    async def scenario() -> None:
        news = asyncio.Event()
        keeper = BlockWriter(store, tree, store.begin(tree), NAME, news.set)
        assert await keeper.missing(1) == [(cid, 0)]
        keeper.put(Block(cid, data, frozenset("a")))
        await news.wait()
        loop.now = SAVE_S / 2
        assert len(keeper.checked()) == 1
        assert await saved() == 0
        assert other.has([cid]) == [False]
        loop.now = SAVE_S
        assert keeper.checked() == []
        assert await saved() == 1
        assert other.has([cid]) == [True]
        keeper.close()

    loop = Loop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(scenario())
    store.close()
    other.close()

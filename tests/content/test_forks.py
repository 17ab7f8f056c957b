"""Forked processes open the store themselves."""

from __future__ import annotations

import pytest

from tests.content.store.test_processes import run

pytestmark = pytest.mark.slow

WORKERS = """
import asyncio, os, sys, traceback
from pathlib import Path
from agentbus import Node
from agentbus.content._cid import RAW, cid_of
from agentbus.content.gateway._path_resolution import PublicBlocks
from agentbus.content.store import BlockStore, Tree
from agentbus.errors import Closed

folder = Path(sys.argv[1])
stopped, stop = os.pipe()
started, start = os.pipe()

def refuses(call):
    try:
        call()
    except Closed:
        return True

async def work(number):
    async with Node("memory://", content=folder) as node:
        await node.content.put(b"early %d" % number)
        os.write(start, b"x")
        os.read(stopped, 1)  # the parent has closed its store, and must not have deleted the log
        await node.content.put(b"late %d" % number)
        os._exit(0)

async def main():
    async with Node("memory://", content=folder) as node:
        await node.content.put(b"settings")
        store = node.content_door.station().store()
        unfinished = store.begin(Tree(realm="default", pinned=True))
        store.write(unfinished, cid_of(RAW, b"unfinished"), b"unfinished")
        children = []
        for number in range(3):
            if (child := os.fork()) == 0:
                try:
                    assert refuses(lambda: node.content) and refuses(lambda: store.drop(unfinished))
                    store.close()
                    asyncio.run(work(number))
                except BaseException:
                    traceback.print_exc()
                    os.write(start, b"x")
                os._exit(1)
            children.append(child)
            os.read(started, 1)
        store.finish(unfinished, cid_of(RAW, b"unfinished"), 10)
        await node.content.put(b"public", public=True)
    os.write(stop, b"xxx")
    assert [os.waitpid(child, 0)[1] for child in children] == [0, 0, 0]

asyncio.run(main())
store = BlockStore(folder, limit=1 << 30)
store.collect()
for data in [b"settings", b"unfinished"] + [b"%s %d" % (when, n) for when in (b"early", b"late") for n in range(3)]:
    assert store.get(cid_of(RAW, data)) == data, data
    assert PublicBlocks(store, "default").get(cid_of(RAW, data)) is None, data
assert store.warnings() == []
"""

BUSY = """
import os, sys, threading
from pathlib import Path
from agentbus.content._node_backend import open_store
from tests.content.store.blocks import add, whole
from tests.content.store.killed import forked

folder, ended, added = Path(sys.argv[1]), threading.Event(), []
store = open_store(folder)

def keep_adding(name):
    while not ended.is_set():
        seed = f"{name} {len(added)}"
        add(store, seed)
        added.append(seed)

threads = [threading.Thread(target=keep_adding, args=(name,)) for name in "ab"]
for thread in threads:
    thread.start()
codes = [forked(lambda: add(open_store(folder), number))[0] for number in range(10)]
ended.set()
for thread in threads:
    thread.join()
assert codes == [0] * 10
assert all(whole(store, seed) for seed in [*added, *range(10)])
"""


def test_forked_workers_keep_their_content_and_keep_it_private(tmp_path):
    run(WORKERS, tmp_path)


def test_fork_while_threads_use_the_store_loses_nothing(tmp_path):
    run(BUSY, tmp_path)

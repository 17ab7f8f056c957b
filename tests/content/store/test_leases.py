"""A collection frees what ended operations have left, and spares what running ones use."""

from __future__ import annotations

from contextlib import closing

from agentbus.content.store import BlockStore, Tree

from .blocks import LIMIT, REALM, add, block, stored, whole
from .test_processes import run

KILLED = """
import os, signal, sys
from pathlib import Path
from agentbus.content.store import BlockStore, Tree
from tests.content.store.blocks import LIMIT, REALM, block
from tests.content.store.killed import forked

def work():
    store = BlockStore(Path(sys.argv[1]), limit=LIMIT)
    addition = store.begin(Tree(realm=REALM, pinned=True))
    store.write(addition, *block("added"))
    store.write(store.begin(Tree(realm=REALM, root=block("fetched")[0])), *block("fetched"))
    store.commit()
    store.write(addition, *block("uncommitted"))
    store.lease(block("copy/0")[0])
    os.kill(os.getpid(), signal.SIGKILL)

assert forked(work)[0] == -9
"""


def test_collection_frees_at_once_what_a_killed_process_has_left(tmp_path):
    with closing(BlockStore(tmp_path, limit=LIMIT)) as store:
        add(store, "copy", pinned=False)
        run(KILLED, tmp_path)
        assert store.warnings() == []
        store.collect()
        assert (stored(tmp_path), list(store.trees())) == (0, [])
    assert [*(tmp_path / "leases").iterdir(), *(tmp_path / "manifests").iterdir()] == []


def test_collection_spares_running_operations_of_another_process(tmp_path):
    with closing(BlockStore(tmp_path, limit=LIMIT)) as store, closing(BlockStore(tmp_path, limit=LIMIT)) as other:
        add(store, "copy", pinned=False)
        addition = store.begin(Tree(realm=REALM, pinned=True))
        download = store.begin(Tree(realm=REALM, root=block("fetched")[0]))
        store.write(addition, *block("added"))
        store.write(download, *block("fetched"))
        store.commit()
        with store.reading(block("copy/1")[0]):  # a part of the copy
            other.collect()
            other.collect(room=LIMIT)
            assert whole(store, "copy")
        assert len(list(store.trees())) == 3
        store.finish(addition, block("added")[0], 1000)
        store.abandon(download)
        other.collect()
        assert [tree.root for tree in store.trees()] == [block("added")[0]]

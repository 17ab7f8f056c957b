"""Blocks and trees for the tests of the store."""

from __future__ import annotations

import os
from pathlib import Path
from random import Random

from agentbus.content._cid import RAW, Cid, cid_of
from agentbus.content.store import BlockStore, Tree
from harness.folders import map_files, total_size

REALM = "hall"
LIMIT = 1 << 30


def block(seed: object, size: int = 1000) -> tuple[Cid, bytes]:
    """A block and its address, always the same for a seed."""
    data = Random(str(seed)).randbytes(size)
    return cid_of(RAW, data), data


def add(store: BlockStore, seed: object, *, count: int = 3, size: int = 1000, pinned: bool = True) -> Cid:
    """Adds a tree of so many blocks. Returns its root, which is the first."""
    tree = store.begin(Tree(realm=REALM, pinned=pinned))
    for number in range(count):
        store.write(tree, *block(f"{seed}/{number}", size))
    root = block(f"{seed}/0", size)[0]
    store.finish(tree, root, count * size)
    return root


def whole(store: BlockStore, seed: object, *, count: int = 3, size: int = 1000) -> bool:
    """Whether all blocks of the tree are there and right."""
    expected = [block(f"{seed}/{number}", size) for number in range(count)]
    return all(store.get(cid) == data for cid, data in expected)


def damage(store: BlockStore, cid: Cid) -> None:
    """Changes a block on the disk."""
    found = store.span(cid)
    assert found is not None
    for path, status in map_files(Path.stat, store.folder / "segments").items():
        if os.path.samestat(os.fstat(found[0]), status):
            with path.open("r+b") as file:
                file.seek(found[1])
                file.write(b"damaged")


def stored(folder: Path) -> int:
    """Bytes in the files of the segments."""
    return total_size(folder / "segments")

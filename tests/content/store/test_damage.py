"""Blocks that are damaged on the disk: which trees lack them, until when, and what is left."""

from __future__ import annotations

from pathlib import Path

import pytest

from agentbus.content.store import BlockStore
from agentbus.content.store import _segments as segments

from .blocks import LIMIT, REALM, add, block, damage, whole


@pytest.mark.parametrize("again", [True, False])
def test_tree_with_a_damaged_block_is_known_until_it_is_whole_again(tmp_path: Path, *, again: bool) -> None:
    store = BlockStore(tmp_path, limit=LIMIT)
    for name in ("a", "b"):
        add(store, name)
    damage(store, block("a/1")[0])
    assert store.get(block("a/1")[0]) is None
    assert [store.is_damaged(tree) for tree in store.trees()] == [True, False]
    if again:
        add(store, "a")
        assert whole(store, "a")
    else:
        store.unpin(block("a/0")[0], REALM)
        store.collect()
    assert not any(store.is_damaged(tree) for tree in store.trees())
    assert whole(store, "b")
    store.close()


def test_block_that_can_not_be_read_for_a_while_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = BlockStore(tmp_path, limit=LIMIT)
    add(store, "kept")
    add(store, "copy", pinned=False)

    def fail(*_: object) -> bytes:
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(segments.os, "pread", fail)
        assert store.get(block("kept/1")[0]) is None
        store.collect()
    assert whole(store, "kept")
    assert store.collect() > 0
    assert whole(store, "kept")
    store.close()

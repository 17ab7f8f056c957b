"""Adding, reading, trees and their terms."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from threading import Barrier, Thread

import pytest

from agentbus.content._add import pin
from agentbus.content.store import BlockStore, Tree
from agentbus.content.store import _segments as segments
from agentbus.errors import ContentFailed

from .blocks import LIMIT, REALM, add, block, stored, whole


@pytest.fixture
def store(tmp_path: Path) -> Iterator[BlockStore]:
    opened = BlockStore(tmp_path, limit=LIMIT)
    yield opened
    opened.close()


def test_block_is_read_before_and_after_the_commit(store: BlockStore, tmp_path: Path) -> None:
    other = BlockStore(tmp_path, limit=LIMIT)
    cid, data = block(1)
    tree = store.begin(Tree(realm=REALM))
    store.write(tree, cid, data)
    assert store.get(cid) == data
    assert (store.has([cid]), other.has([cid])) == ([True], [False])
    store.commit()
    assert other.get(cid) == data
    assert other.id == store.id
    other.close()


def test_empty_block_and_views_are_stored(store: BlockStore) -> None:
    empty, (cid, data) = block("none", 0)[0], block(2)
    tree = store.begin(Tree(realm=REALM))
    store.write(tree, empty, b"")
    store.write(tree, cid, memoryview(bytearray(data)))
    store.finish(tree, cid, len(data))
    assert (store.get(empty), store.get(cid)) == (b"", data)


def test_span_stays_readable_after_the_block_was_removed(store: BlockStore) -> None:
    root = add(store, "a", pinned=False)
    found = store.span(root)
    assert found is not None
    store.collect()
    descriptor, offset, length = found
    assert store.span(root) is None
    assert os.pread(descriptor, length, offset) == block("a/0")[1]


def test_block_of_two_trees_is_written_once_and_kept_for_the_second(store: BlockStore, tmp_path: Path) -> None:
    add(store, "a")
    first = stored(tmp_path)
    tree = store.begin(Tree(realm="other"))
    root, data = block("a/0")
    store.write(tree, root, data)
    assert store.keep(tree, [block("a/1")[0], block("unknown")[0]]) == [True, False]
    store.finish(tree, root, 2000)
    assert stored(tmp_path) == first
    (mine,) = store.trees(realm=REALM)
    store.drop(mine.id)
    assert store.has([block(f"a/{number}")[0] for number in range(3)]) == [True, True, False]


def test_block_collected_before_the_commit_is_written_again(store: BlockStore, tmp_path: Path) -> None:
    add(store, "a", pinned=False)
    tree = store.begin(Tree(realm=REALM, pinned=True))
    root, data = block("a/0")
    store.write(tree, root, data)
    other = BlockStore(tmp_path, limit=LIMIT)
    assert other.collect() > 0
    assert other.get(root) is None
    other.close()
    store.finish(tree, root, len(data))
    assert store.get(root) == data


def test_tree_keeps_its_terms(store: BlockStore) -> None:
    root, data = block(1)
    given = Tree(
        realm=REALM,
        readers=("role:operator", "alice"),
        group="staff",
        public=True,
        replicas=3,
        name="model.bin",
        expires_us=1 << 60,
        origin=b"signed",
    )
    tree = store.begin(given)
    store.write(tree, root, data)
    store.finish(tree, root, 1000)
    (kept,) = store.trees(root=root, realm=REALM)
    assert (kept.readers, kept.group, kept.public, kept.replicas) == (("alice", "role:operator"), "staff", True, 3)
    assert (kept.name, kept.expires_us, kept.origin, kept.size) == ("model.bin", 1 << 60, b"signed", 1000)
    assert (kept.complete, kept.root, kept.id) == (True, root, tree)
    assert list(store.trees(realm="other")) == []
    assert store.holds(root, REALM) == [kept]
    assert store.holds(root, "other") == []


def test_store_tells_whether_readers_of_a_tree_may_read_all(store: BlockStore) -> None:
    free, anna, team = Tree(realm=REALM), Tree(realm=REALM, readers=("anna",)), Tree(realm=REALM, group="team")
    before, after = Tree(realm="a"), Tree(realm="z")
    assert all(store.is_all_for(tree) for tree in (free, anna, team, after))
    for count, (there, expected) in enumerate(
        (
            (free, [True, True, True, False, False]),
            (anna, [False, True, False, False, False]),
            (before, [False, False, False, False, False]),
        )
    ):
        store.finish(store.begin(there), block(count)[0], 0)
        assert [store.is_all_for(tree) for tree in (free, anna, team, before, after)] == expected


def test_tree_added_twice_is_one_and_stays_pinned(store: BlockStore) -> None:
    root = add(store, "a", pinned=True)
    assert add(store, "a", pinned=False) == root
    (tree,) = store.trees(root=root)
    assert tree.pinned
    assert store.unpin(root, REALM)
    assert not store.unpin(root, "other")
    store.collect()
    assert list(store.trees()) == []


def test_unfinished_download_is_taken_up_again(store: BlockStore, tmp_path: Path) -> None:
    root, data = block(1)
    tree = store.begin(Tree(realm=REALM, root=root))
    store.write(tree, root, data)
    store.commit()
    other = BlockStore(tmp_path, limit=LIMIT)
    assert other.begin(Tree(realm=REALM, root=root)) == tree
    assert other.has([root]) == [True]
    other.finish(tree, root, 1000)
    assert [each.complete for each in store.trees()] == [True]
    other.close()


def test_unfinished_download_does_not_change_the_terms_of_what_is_kept(store: BlockStore) -> None:
    add(store, "folder")
    file = block("folder/1")[0]
    left = store.begin(Tree(realm=REALM, root=file, readers=("anna",)))
    store.commit()
    pin(store, file, REALM)
    assert [(tree.id == left, tree.readers, tree.pinned) for tree in store.trees(root=file)] == [
        (True, ("anna",), False),
        (False, (), True),
    ]


def test_dropped_tree_can_not_be_finished(store: BlockStore, tmp_path: Path) -> None:
    root, data = block(1)
    tree = store.begin(Tree(realm=REALM))
    store.write(tree, root, data)
    store.commit()
    other = BlockStore(tmp_path, limit=LIMIT)
    other.drop(tree)
    other.close()
    store.write(tree, *block(2))
    with pytest.raises(ContentFailed, match="Add it again"):
        store.finish(tree, root, 1000)
    assert store.has([root, block(2)[0]]) == [False, False]


@pytest.mark.slow
def test_dropped_addition_leaves_nothing_behind(store: BlockStore, tmp_path: Path) -> None:
    tree = store.begin(Tree(realm=REALM))
    store.write(tree, *block(1))
    store.drop(tree)
    assert list((tmp_path / "segments").iterdir()) == []
    assert store.has([block(1)[0]]) == [False]


def test_waiting_commits_share_a_sync(store: BlockStore, monkeypatch: pytest.MonkeyPatch) -> None:
    syncs: list[int] = []
    really = segments.sync
    first, waiting = Barrier(2), Barrier(9)

    def sync(descriptor: int) -> None:
        syncs.append(descriptor)
        if len(syncs) == 1:
            first.wait()
            waiting.wait()  # until eight others have written
        really(descriptor)

    def put(number: int) -> None:
        tree = store.begin(Tree(realm=REALM))
        store.write(tree, *block(number))
        waiting.wait()
        store.finish(tree, block(number)[0], 1000)

    store.begin(Tree(realm=REALM))  # takes numbers for trees
    store.write(store.begin(Tree(realm=REALM)), *block("first"))
    monkeypatch.setattr(segments, "sync", sync)
    threads = [Thread(target=store.commit), *(Thread(target=put, args=(number,)) for number in range(8))]
    threads[0].start()
    first.wait()
    for thread in threads[1:]:
        thread.start()
    for thread in threads:
        thread.join()
    files = [descriptor for descriptor in syncs if descriptor is not None]
    assert len(files) <= 4, "one of the first, and for all others one of the segment and one of its name"
    assert all(store.has([block(number)[0] for number in range(8)]))


def test_threads_add_the_same_blocks(store: BlockStore) -> None:
    threads = [Thread(target=add, args=(store, seed % 2), kwargs={"count": 50}) for seed in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert whole(store, 0, count=50)
    assert whole(store, 1, count=50)
    assert len(list(store.trees())) == 2


@pytest.mark.parametrize(("version", "remedy"), [(2, "newer agentbus: update"), (99, "newer"), (-1, "another")])
def test_store_of_another_version_is_left_alone(tmp_path: Path, version: int, remedy: str) -> None:
    made = BlockStore(tmp_path, limit=LIMIT)
    root = add(made, "a")
    made.close()

    def mark(number: int) -> None:
        db = sqlite3.connect(tmp_path / "index.db")
        db.execute(f"PRAGMA user_version = {number}")
        db.close()

    mark(version)
    with pytest.raises(ContentFailed, match=remedy):
        BlockStore(tmp_path, limit=LIMIT)
    mark(1)
    again = BlockStore(tmp_path, limit=LIMIT)
    assert again.get(root) == block("a/0")[1]
    again.close()


def test_closed_store_says_so(tmp_path: Path) -> None:
    made = BlockStore(tmp_path, limit=LIMIT)
    made.close()
    with pytest.raises(ContentFailed, match="closed"):
        made.get(block(1)[0])
    with pytest.raises(ContentFailed, match=r"closed\. Open it again"):
        made.begin(Tree(realm=REALM))

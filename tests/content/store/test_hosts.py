"""Stores that are copied, shared between machines, or only readable."""

from __future__ import annotations

import os
import shutil
from contextlib import closing

import pytest

from agentbus import Node
from agentbus._support._mount_table import Mount
from agentbus.content.store import BlockStore, _machine_info
from agentbus.errors import ContentFailed

from .blocks import LIMIT, REALM, add, block, whole
from .test_processes import run

SECOND_USER = """
import os, sqlite3, sys, tempfile
from pathlib import Path
from agentbus.content.store import BlockStore
from agentbus.errors import ContentFailed
from tests.content.store.blocks import LIMIT, add, whole
from tests.content.store.killed import forked

def adding(folder, user, seed):
    os.setuid(user)
    store = BlockStore(folder, limit=LIMIT)
    add(store, seed)
    store.close()

def refused(folder):
    try:
        adding(folder, 1001 if root else os.getuid(), "second")
    except ContentFailed as error:
        assert "AGENTBUS_CONTENT" in str(error), error
    else:
        raise AssertionError("the second user has written")

root = os.getuid() == 0
owner = 1000 if root else os.getuid()
with tempfile.TemporaryDirectory() as name:
    folder = Path(name)
    folder.chmod(0o777)
    BlockStore(folder / "imports", limit=LIMIT).close()
    assert forked(lambda: adding(folder, owner, "first"))[0] == 0
    before = sorted(folder.rglob("*"))
    if not root:  # take the second user's place
        (folder / "segments").chmod(0)
    assert forked(lambda: refused(folder))[0] == 0
    (folder / "segments").chmod(0o700)
    assert sorted(folder.rglob("*")) == before
    if root:
        for file in ("reserve", "generation", "lock"):
            (folder / file).unlink()
        assert forked(lambda: adding(folder, 0, "by root"))[0] == 0
        assert {path.stat().st_uid for path in folder.rglob("*") if "imports" not in path.parts} == {owner}
    assert forked(lambda: adding(folder, owner, "again"))[0] == 0
"""


def opened(folder):
    return closing(BlockStore(folder, limit=LIMIT))


def id_of(folder):
    with opened(folder) as store:
        return store.id


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and "-shm" not in path.name}


def test_copy_of_a_store_has_an_id_of_its_own(tmp_path):
    original = id_of(tmp_path / "image")
    for name in ("north", "south"):
        shutil.copytree(tmp_path / "image", tmp_path / name)
    (tmp_path / "image").rename(tmp_path / "moved")
    ids = [id_of(tmp_path / name) for name in ("north", "south", "moved", "north")]
    assert (len(set(ids)), ids[2], ids[3]) == (3, original, ids[0])


@pytest.mark.parametrize(("hardware", "same"), [("adapter 1", True), ("adapter 2", False)])
def test_store_keeps_its_id_after_a_restart_but_not_on_another_machine(tmp_path, monkeypatch, hardware, same):
    monkeypatch.setattr(_machine_info, "location", lambda _: ("boot1:inode", "adapter 1"))
    before = id_of(tmp_path)
    monkeypatch.setattr(_machine_info, "location", lambda _: ("boot2:inode", hardware))
    assert (id_of(tmp_path) == before) is same


@pytest.fixture
def nfs(tmp_path, monkeypatch):
    monkeypatch.setattr(_machine_info, "mounts", lambda: [Mount("/", "ext4"), Mount(str(tmp_path.resolve()), "nfs4")])
    return tmp_path / "store"


async def test_network_file_system_is_logged_once(nfs, caplog):
    for _ in range(2):
        async with Node("memory://nfs", content=nfs) as node:
            await node.content.put(b"data")
    assert caplog.text.count("AGENTBUS_CONTENT") == 1


def test_network_store_is_refused_while_another_machine_has_it_open(nfs, monkeypatch):
    with opened(nfs) as store:
        add(store, "a")
        (owner,) = (nfs / "leases").iterdir()
        id_of(nfs)
        monkeypatch.setattr(_machine_info, "machine", lambda: "elsewhere")
        with pytest.raises(ContentFailed, match=r"another machine .* AGENTBUS_CONTENT"):
            id_of(nfs)
        add(store, "b")
    id_of(nfs)
    owner.touch()  # the first machine again, with a lock that does not reach this one
    with pytest.raises(ContentFailed, match="another machine"):
        id_of(nfs)
    os.utime(owner, (0, 0))  # it has crashed
    with opened(nfs) as store:
        assert whole(store, "b")


@pytest.mark.parametrize("state", ["closed", "killed", "killed, without the log's index", "in use"])
def test_read_only_store_is_read_and_left_as_it_is(tmp_path, monkeypatch, state):
    folder = tmp_path / "store"
    with opened(folder) as owner:
        root = add(owner, "a")
        if state == "closed":
            owner.close()
        elif state != "in use":
            ignore = shutil.ignore_patterns("*-shm") if "without" in state else None
            folder = shutil.copytree(folder, tmp_path / "image", ignore=ignore)
        before = files(folder)
        monkeypatch.setattr(_machine_info, "why_read_only", lambda _: "it is on a read-only mount")
        with opened(folder) as store, store.reading(root):
            assert whole(store, "a")
            assert store.verify().ok
            for change in (lambda: add(store, "b"), store.collect, lambda: store.unpin(root, REALM)):
                with pytest.raises(ContentFailed, match="read-only mount"):
                    change()
        assert files(folder) == before


def test_read_only_store_shows_what_its_owner_adds_later(tmp_path, monkeypatch):
    id_of(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(_machine_info, "why_read_only", lambda _: "it is on a read-only mount")
        reader = BlockStore(tmp_path, limit=LIMIT)
    assert reader.get(block("a/0")[0]) is None
    with opened(tmp_path) as owner:
        add(owner, "a")
        assert whole(reader, "a")
    reader.close()


@pytest.mark.slow
def test_second_user_does_not_lock_the_owner_out():
    run(SECOND_USER)


def modes(folder):
    return {path.stat().st_mode & 0o777 for path in folder.glob("index.db*")}


def test_new_store_is_private(tmp_path):
    with closing(BlockStore(tmp_path / "store", limit=LIMIT)) as store:
        add(store, "diagnosis")
        assert modes(tmp_path / "store") == {0o600}
    assert (tmp_path / "store").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize(("data", "index"), [(0o700, 0o600), (0o750, 0o640)])
def test_existing_index_is_no_more_readable_than_the_data(tmp_path, data, index):
    BlockStore(tmp_path, limit=LIMIT).close()
    (tmp_path / "index.db").chmod(0o644)
    (tmp_path / "segments").chmod(data)
    with closing(BlockStore(tmp_path, limit=LIMIT)):
        assert modes(tmp_path) == {index}

"""Withdrawing content."""

from __future__ import annotations

from contextlib import nullcontext
from random import Random

import pytest

from agentbus import Node
from agentbus.content._access_checks import check_access
from agentbus.content._cid import Cid
from agentbus.content.gateway._path_resolution import PublicBlocks
from agentbus.content.store import BlockStore, Tree
from agentbus.errors import ConfigurationError, ContentNotFound
from tests.content.store.blocks import LIMIT, REALM, block

DATA = Random(1).randbytes(3_000_000)


async def test_remove_ends_access_under_all_terms_and_in_all_realms(tmp_path):
    async with (
        Node("memory://remove", content=tmp_path) as node,
        Node("memory://remove", realm="other", content=tmp_path) as other,
    ):
        cid = await node.content.put(DATA, public=True)
        await node.content.put(DATA)
        await other.content.put(DATA)
        store = node.content_door.station().store()
        await node.content.remove(cid)
        assert list(store.trees()) == []
        assert PublicBlocks(store, "default").get(Cid.parse(cid)) is None
        assert list((tmp_path / "segments").iterdir()) == []
        with pytest.raises(ContentNotFound, match="not in this store"):
            await node.content.remove(cid)


async def test_remove_keeps_a_folder_whole_and_names_it(tmp_path, caplog):
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "data").write_bytes(DATA)
    async with Node("memory://remove", content=tmp_path / "store") as node:
        file, folder = await node.content.put(DATA), await node.content.put(tmp_path / "folder")
        await node.content.remove(file)
        assert f"as a part of {folder}" in caplog.text
        async with node.content.open(f"{folder}/data") as reader:
            assert await reader.read() == DATA
        with pytest.raises(ContentNotFound, match=f"only as a part of {folder}"):
            await node.content.remove(file)


async def test_put_without_public_warns_that_content_is_still_public(tmp_path, caplog):
    async with Node("memory://remove", content=tmp_path) as node:
        cid = await node.content.put(b"customers", public=True)
        assert not caplog.text
        await node.content.put(b"customers")
        assert "everybody (it is public)" in caplog.text
        assert f"agentbus content rm {cid}" in caplog.text


@pytest.mark.parametrize(
    ("before", "after", "named"),
    [
        (("anna", "bert"), ("anna",), "read by bert."),
        ((), ("anna",), f"read by all members of realm {REALM}."),
        (("bert",), ("anna",), "read by bert."),
        (("anna",), ("anna", "bert"), None),
        (("anna",), (), None),
    ],
)
def test_adding_with_fewer_readers_is_an_error_that_names_the_others(tmp_path, before, after, named):
    store, (root, data) = BlockStore(tmp_path, limit=LIMIT), block(1)
    for readers in (before, after):
        tree = store.begin(Tree(realm=REALM, readers=readers, pinned=True))
        store.write(tree, root, data)
        store.finish(tree, root, len(data))
    with pytest.raises(ConfigurationError, match=f"{named}.*content rm") if named else nullcontext():
        check_access(store, root, Tree(realm=REALM, readers=after), pytest.fail)
    store.close()

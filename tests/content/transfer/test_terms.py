"""Who may read a fetched copy, when its holders tell different things."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from agentbus.content._file_dag import FileBuilder
from agentbus.content.store import Tree
from agentbus.content.transfer._codec import ProviderRecord
from agentbus.content.transfer._download_sources import NOBODY, common

from .nodes import REALM, peer

URL = "memory://terms"


def test_common_readers_are_those_of_both() -> None:
    assert common((), ()) == ()
    assert common((), ("anna",)) == common(("anna",), ()) == ("anna",)
    assert common(("anna", "bert"), ("bert", "carl")) == ("bert",)
    assert common(("anna",), ("role:anna",)) == NOBODY


@pytest.mark.parametrize(
    ("told", "kept"), [((), ("anna", "bert")), (("anna",), ("anna",)), (("mallory",), NOBODY)], ids=str
)
async def test_a_node_that_tells_other_readers_opens_no_copy(
    tmp_path: Path, told: tuple[str, ...], kept: tuple[str, ...]
) -> None:
    """It has nothing, and is heard first."""
    async with peer(URL, "a", tmp_path) as holder, peer(URL, "b", tmp_path) as asker, peer(URL, "c", tmp_path) as liar:
        number = holder.store.begin(Tree(realm=REALM, readers=("anna", "bert"), pinned=True))
        builder = FileBuilder(lambda cid, block: holder.store.write(number, cid, block))
        builder.add(Random(1).randbytes(5_000_000))
        root = builder.finish()
        holder.store.finish(number, root.cid, root.size)
        fetch = asker.exchange.fetch(root.cid, port=asker.port)
        fetch.found(liar.bus.inbox, ProviderRecord(root.cid, "of the liar", told))
        await fetch.done()
        (tree,) = asker.store.trees(root=root.cid, realm=REALM)
        assert (tree.complete, tree.readers) == (True, kept)

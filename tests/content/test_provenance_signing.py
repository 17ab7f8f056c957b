"""What is added with inputs carries a statement of them."""

from __future__ import annotations

from pathlib import Path

import pytest

from agentbus import Agent, Context, Node, on_start
from agentbus.content._cid import Cid
from agentbus.content.provenance._signed_statements import Proof, read_claim
from agentbus.content.store import BlockStore
from agentbus.errors import ConfigurationError, ContentInvalid, ContentNotFound


class Trainer(Agent):
    """Makes a model of data."""

    @on_start
    async def train(self, ctx: Context) -> None:
        data = await ctx.content.put(b"data")
        self.made = data, await ctx.content.put(b"model", made_from=[data])


async def test_content_carries_a_statement_of_its_inputs_and_creator(tmp_path: Path) -> None:
    trainer = Trainer()
    async with Node("memory://hall", name="n1", agents=[trainer], content=tmp_path) as node:
        realm = node.subjects.realm
    data, model = map(Cid.parse, trainer.made)
    store = BlockStore(tmp_path, limit=1 << 30)
    [tree], [plain] = store.trees(root=model), store.trees(root=data)
    store.close()
    claim = read_claim(tree.origin, model, None)
    assert claim.proof is Proof.NONE
    assert claim.origin.made_from == (data,)
    assert (claim.origin.agent, claim.origin.node, claim.origin.realm) == ("trainer", "n1", realm)
    assert plain.origin == b""


async def test_inputs_are_named_as_people_paste_them(tmp_path: Path) -> None:
    (tmp_path / "photos").mkdir()
    (tmp_path / "photos" / "cat.jpg").write_bytes(b"cat")
    async with Node("memory://hall", content=tmp_path / "store") as node:
        cat, photos = await node.content.put(b"cat"), await node.content.put(tmp_path / "photos")
        given = [f"ipfs://{photos}/cat.jpg", f" {photos}\n", f"https://ipfs.io/ipfs/{cat}"]
        model = Cid.parse(await node.content.put(b"model", made_from=given))
        store = node.content_door.station().store()
        [tree] = store.trees(root=model)
        assert read_claim(tree.origin, model, None).origin.made_from == (Cid.parse(cat), Cid.parse(photos))
        before = len(list(store.trees()))
        for wrong, kind in (
            ("photos", ContentInvalid),
            (f"{photos}/dog.jpg", ContentNotFound),
            (tmp_path, ConfigurationError),
        ):
            with pytest.raises(kind):
                await node.content.put(b"other", made_from=[cat, wrong])  # type: ignore[list-item]
        assert len(list(store.trees())) == before


async def test_the_statement_goes_with_a_fetched_copy(tmp_path: Path) -> None:
    async with (
        Node("memory://hall", content=tmp_path / "one") as maker,
        Node("memory://hall", content=tmp_path / "two") as reader,
    ):
        data = await maker.content.put(b"data")
        model = await maker.content.put(b"model", made_from=[data])
        await reader.content.fetch(model)
    store = BlockStore(tmp_path / "two", limit=1 << 30)
    [tree] = store.trees(root=Cid.parse(model))
    store.close()
    assert read_claim(tree.origin, Cid.parse(model), None).origin.made_from == (Cid.parse(data),)

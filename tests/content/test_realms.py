"""Realms of one user: their nodes share a store, and get nothing of one another."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.content._cid import Cid
from agentbus.errors import ContentNotFound

URL = "memory://realms"
DATA = os.urandom(2_500_000)


async def read(node: Node, cid: str) -> bytes:
    async with node.content.open(cid) as file:
        return await file.read()


@pytest.mark.slow
async def test_content_of_another_realm_is_neither_given_nor_read(tmp_path: Path) -> None:
    shared, own = tmp_path / "shared", tmp_path / "own"
    async with (
        Node(URL, realm="work", content=shared) as work,
        Node(URL, realm="home", content=shared) as home,
        Node(URL, realm="home", content=own) as guest,
    ):
        cid = await work.content.put(DATA)
        for node in (guest, home):
            with pytest.raises(ContentNotFound):
                await read(node, cid)


async def test_content_that_another_realm_has_too_is_fetched_from_this_one(tmp_path: Path) -> None:
    shared, own = tmp_path / "shared", tmp_path / "own"
    async with (
        Node(URL, realm="work", content=shared) as work,
        Node(URL, realm="home", content=shared) as home,
        Node(URL, realm="home", content=own) as guest,
    ):
        cid = await work.content.put(DATA)
        assert await guest.content.put(DATA) == cid
        assert await read(home, cid) == DATA
        store = work.content_door.station().store()
        assert {tree.realm for tree in store.holds(Cid.parse(cid), "home")} == {"home"}

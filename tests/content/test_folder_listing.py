"""Listing a remote folder fetches the folder, and not its files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.content._add import blocks
from agentbus.content._cid import RAW, Cid

from .trees import Symlink, make

pytestmark = pytest.mark.slow


async def test_ls_fetches_only_the_folder_and_the_roots_of_entries_that_are_not_raw(tmp_path: Path) -> None:
    small = {f"{number:0200}": str(number) for number in range(1200)}  # long names, so that the folder is sharded
    folder = make(tmp_path / "data", {**small, "sub": {"inner": {"a": "a"}}, "link": Symlink("sub")})
    (folder / "large").write_bytes(os.urandom(3 << 20))
    async with (
        Node("memory://lab", content=tmp_path / "holder") as holder,
        Node("memory://lab", content=tmp_path / "laptop") as laptop,
    ):
        cid = await holder.content.put(folder)
        found = {entry.name: entry for entry in await laptop.content.ls(cid)}
        [inner] = await holder.content.ls(f"{cid}/sub")
        everything = list(blocks(Cid.parse(cid), holder.content_door.station().store().get))
        there = laptop.content_door.station().store().has(everything)
    kinds = {**dict.fromkeys(small, "file"), "large": "file", "sub": "folder", "link": "link"}
    assert {name: entry.kind for name, entry in found.items()} == kinds
    fetched = {each for each, has in zip(everything, there, strict=True) if has}
    assert fetched <= {each for each in everything if each.codec != RAW} - {Cid.parse(inner.cid)}

"""``agentbus content import`` and ``export``: CAR files, whole and broken."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from agentbus.content._car import frame, read_car, write_header
from tests.cli.test_content import Shell


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    made = Shell(tmp_path / "anna")
    (made.folder / "big").write_bytes(Random(1).randbytes(3 << 20))
    return made


async def test_content_goes_to_another_store_in_a_file(shell: Shell, tmp_path: Path) -> None:
    bert = Shell(tmp_path / "bert")
    cid = await shell.told("add", "big")
    assert await shell.told("export", cid) == f"{cid}.car"
    assert await bert.told("import", str(shell.folder / f"{cid}.car")) == cid
    [tree] = (await bert.run("ls", "--json")).objects
    assert (tree["cid"], tree["pinned"], tree["name"]) == (cid, True, cid)
    await bert.told("get", cid, "-o", "copy")
    assert (bert.folder / "copy").read_bytes() == (shell.folder / "big").read_bytes()


async def test_a_file_that_is_cut_off_adds_nothing(shell: Shell, tmp_path: Path) -> None:
    bert = Shell(tmp_path / "bert")
    cid = await shell.told("add", "big")
    await shell.told("export", cid, "-o", "big.car")
    (bert.folder / "cut.car").write_bytes((shell.folder / "big.car").read_bytes()[: 2 << 20])
    ended = await bert.run("import", "cut.car")
    assert ended.status == 1
    assert "the CAR file is cut short, although the blocks before the cut are intact" in ended.err
    assert (await bert.run("ls", "--json")).objects == []


async def test_blocks_that_only_the_store_has_do_not_complete_a_file(shell: Shell) -> None:
    cid = await shell.told("add", "big")
    await shell.told("export", cid, "-o", "big.car")
    with (shell.folder / "big.car").open("rb") as file:
        roots, blocks = read_car(file)
        first = next(blocks)
    (shell.folder / "root.car").write_bytes(write_header(roots) + frame(*first))
    ended = await shell.run("import", "root.car", "--public")
    assert ended.status == 1
    assert "is incomplete" in ended.err
    assert [tree["public"] for tree in (await shell.run("ls", "--json")).objects] == [False]


async def test_a_folder_that_can_not_be_written_is_named(shell: Shell) -> None:
    cid = await shell.told("add", "big")
    ended = await shell.run("export", cid, "-o", "big/x.car")
    assert ended.status == 1
    assert "can't write big/x.car (Not a directory): name another path with -o" in ended.err

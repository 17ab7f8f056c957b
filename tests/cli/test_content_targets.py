"""``agentbus content add`` and ``get`` with links, and with targets that exist."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.cli.test_content import Shell
from tests.content.trees import Symlink, make, read

ONE, TWO = {"weights": "one", "old": "x"}, {"weights": "two"}


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    return Shell(make(tmp_path / "anna", {"one": ONE, "two": TWO, "file": "text"}))


async def test_add_reports_what_it_leaves_out(shell: Shell) -> None:
    make(shell.folder / "two", {".env": "secret", "out": Symlink("../file")})
    for words in (["add"], ["add", "--only-hash"]):
        hidden, link = sorted((await shell.run(*words, "two")).err.splitlines())
        assert hidden.startswith("warning: left out 1 hidden entry: two/.env")
        assert link.startswith("warning: left out the link two/out -> ../file")
    followed = await shell.run("add", "two", "--links", "follow", "--hidden")
    assert followed.err == ""
    assert await shell.told("get", f"{followed.out.strip()}/out", "-o", "-") == "text"


@pytest.mark.extended
async def test_get_updates_a_folder_only_with_replace(shell: Shell) -> None:
    one, two = (await shell.told("add", "one", "two")).split()
    (model := shell.folder / "model").mkdir()
    for _ in range(2):
        assert await shell.told("get", one, "-o", "model") == "model"
    refused = await shell.run("get", two, "-o", "model")
    assert (refused.status, read(model)) == (1, ONE)
    assert "--replace" in refused.err
    assert "-o model/" in refused.err
    await shell.told("get", two, "-o", "model", "--replace")
    assert read(model) == TWO
    assert await shell.told("get", one, "-o", "model/") == f"model/{one}"
    assert read(model) == {**TWO, one: ONE}


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("words", "status"), [([], 2), (["-o", ""], 2), (["-o", "."], 1), (["-o", ".."], 1), (["-o", ".home"], 1)]
)
async def test_replace_needs_a_target_that_may_be_deleted(shell: Shell, words: list[str], status: int) -> None:
    refused = await shell.run("get", await shell.told("add", "one"), "--replace", *words)
    assert refused.status == status
    assert sorted(os.listdir(shell.folder)) == [".home", "file", "one", "two"]


@pytest.mark.slow
async def test_get_and_export_write_into_pipes(shell: Shell) -> None:
    cid = await shell.told("add", "file")
    assert await shell.told("get", cid, "-o", "/dev/stdout") == "text"
    os.mkfifo(pipe := shell.folder / "pipe")
    for command in ("get", "export"):
        with os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
            await shell.told(command, cid, "-o", "pipe")
            assert reader.read().endswith(b"text")
    assert pipe.is_fifo()

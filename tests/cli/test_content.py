"""``agentbus content`` with one store: what is added, listed, written, kept and refused."""

from __future__ import annotations

import asyncio
import os
import pty
import signal
from pathlib import Path
from random import Random

import pytest

from agentbus import Node
from agentbus.cli.commands._content._progress import sized
from tests.cli.commands import DEADLINE_S, Ended, agentbus, environment, finish, start

NAMES = ("-rf", "with space.txt", "猫 ünï.txt", "ev\x1b[31mil\n.txt")
ABSENT = "bafkreifvyh5s57dnnndhjqx5zrem4anuhi5xya3whqgdgvo6acm64d4mom"


class Shell:
    """A user at a prompt, in a folder and with a store of their own."""

    def __init__(self, folder: Path, **more: str) -> None:
        self.folder = folder
        folder.mkdir(exist_ok=True)
        self.env = environment(AGENTBUS_HOME=str(folder / ".home"), **more)

    async def run(self, *words: str, stdin: str = "") -> Ended:
        return await agentbus("content", *words, cwd=self.folder, env=self.env, stdin=stdin)

    async def told(self, *words: str, stdin: str = "") -> str:
        ended = await self.run(*words, stdin=stdin)
        assert ended.status == 0, ended.err
        return ended.out.strip()


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    made = Shell(tmp_path / "anna")
    photos = made.folder / "photos"
    (photos / "sub").mkdir(parents=True)
    for name in (*NAMES, ".hidden", "sub/deep"):
        (photos / name).write_text(name)
    (made.folder / "big").write_bytes(Random(1).randbytes(3 << 20))
    return made


async def test_a_folder_comes_back_as_it_was(shell: Shell) -> None:
    cid, big = (await shell.told("add", "photos", "big")).splitlines()
    assert await shell.told("get", cid, "-o", "copy") == "copy"
    assert {path.name for path in (shell.folder / "copy").iterdir()} == {*NAMES, "sub"}
    assert (shell.folder / "copy" / "sub" / "deep").read_text() == "sub/deep"
    assert await shell.told("get", big, "-o", "copy") == f"copy/{big}"  # into a folder that is there
    assert (shell.folder / "copy" / big).read_bytes() == (shell.folder / "big").read_bytes()


async def test_hidden_files_are_added_when_asked_for(shell: Shell) -> None:
    cid = await shell.told("add", "--hidden", "photos")
    assert await shell.told("get", f"{cid}/.hidden", "-o", "-") == ".hidden"


@pytest.mark.parametrize("form", [" {upper} ", "ipfs://{cid}", "https://dweb.link/ipfs/{cid}?x=1", "/ipfs/{cid}/"])
async def test_an_address_is_taken_as_it_was_pasted(shell: Shell, form: str) -> None:
    cid = await shell.told("add", "-", stdin="piped")
    assert await shell.told("get", form.format(cid=cid, upper=cid.upper()), "-o", "-") == "piped"


@pytest.mark.extended
async def test_only_hash_adds_nothing(shell: Shell) -> None:
    cid = await shell.told("add", "--only-hash", "photos")
    assert not (shell.folder / ".home").exists()
    assert await shell.told("add", "photos") == cid
    assert await shell.told("add", "--only-hash", "-", stdin="a") == await shell.told("add", "-", stdin="a")


async def test_lists_name_everything_and_steer_no_terminal(shell: Shell) -> None:
    empty = await shell.run("ls")
    assert (empty.status, empty.out) == (0, "")
    assert "agentbus content add" in empty.err
    cid = await shell.told("add", "photos", "--public")
    head, row = (await shell.told("ls")).splitlines()
    assert head.split() == ["ADDRESS", "SIZE", "PINNED", "REALM", "READERS", "NAME"]
    assert row.split()[0] == cid
    assert row.split()[3:] == ["yes", "default", "everybody", "photos"]
    folder = await shell.told("ls", cid)
    assert "\x1b" not in folder
    assert len(folder.splitlines()) == 1 + len(NAMES) + 1
    entries = (await shell.run("ls", cid, "--json")).objects
    assert {entry["name"]: entry["kind"] for entry in entries} == {**dict.fromkeys(NAMES, "file"), "sub": "folder"}


async def test_a_file_is_replaced_only_if_it_was_named(shell: Shell) -> None:
    cid = await shell.told("add", "photos")
    for _ in range(2):
        assert await shell.told("get", f"{cid}/-rf") == "-rf"
    (shell.folder / "-rf").write_text("mine")
    refused = await shell.run("get", f"{cid}/-rf")
    assert refused.status == 1
    assert "-rf already exists. Name the new file or folder with -o" in refused.err
    assert (shell.folder / "-rf").read_text() == "mine"
    await shell.told("get", f"{cid}/-rf", "-o", "./-rf")
    assert (shell.folder / "-rf").read_text() == "-rf"


async def test_gc_removes_what_is_not_pinned(shell: Shell) -> None:
    photos, big = (await shell.told("add", "photos", "big")).splitlines()
    assert await shell.told("unpin", big) == ""
    [freed] = (await shell.run("gc", "--json")).objects
    assert freed["freed"] > 3 << 20
    assert 0 < freed["free"] <= freed["limit"]
    assert [tree["cid"] for tree in (await shell.run("ls", "--json")).objects] == [photos]
    again = await shell.run("unpin", big)
    assert again.status == 1
    assert "is not in this store by itself. Run `agentbus content ls`" in again.err


@pytest.mark.extended
async def test_a_part_of_a_folder_is_pinned_by_itself(shell: Shell) -> None:
    cid = await shell.told("add", "photos")
    [sub] = [entry["cid"] for entry in (await shell.run("ls", cid, "--json")).objects if entry["name"] == "sub"]
    await shell.told("pin", sub)
    await shell.told("unpin", cid)
    await shell.told("gc")
    assert [tree["cid"] for tree in (await shell.run("ls", "--json")).objects] == [sub]
    assert await shell.told("get", f"{sub}/deep", "-o", "-") == "sub/deep"


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("words", "status", "text"),
    [
        (["add", "nope"], 1, "there is no 'nope'. Give the path of an existing file or folder"),
        (["add", "photos", "--readers", "bert"], 2, "--readers needs a realm with identities"),
        (["add", "photos", "--made-from", "hello"], 1, "'hello' is not an IPFS address. Copy the whole address"),
        (["add", "photos", "--made-from", f"{ABSENT}/sub"], 1, "Name the input by its own address"),
        (["add", "photos", "--group", "finance"], 2, "public key as --keeper KEY"),
        (["add", "photos", "--wait", "5"], 2, "Set their number with --replicas"),
        (["get", "hello"], 1, "'hello' is not an IPFS address. Copy the whole address"),
        (["pin", f"{ABSENT}/sub"], 1, f"Give only the address, {ABSENT}"),
        (["import", "photos"], 1, "can't use 'photos': Is a directory"),
        (["import", "big"], 1, "CAR file"),
        (["why", ABSENT], 1, "made_from=[...]"),
    ],
    ids=lambda value: str(value)[:40],
)
async def test_an_error_is_one_line_with_the_remedy(shell: Shell, words: list[str], status: int, text: str) -> None:
    ended = await shell.run(*words)
    assert (ended.status, ended.out) == (status, "")
    assert ended.err.startswith("error: ")
    assert ended.err.count("\n") == 1
    assert text in ended.err


async def test_a_full_store_refuses_and_stays_usable(shell: Shell) -> None:
    small = Shell(shell.folder, AGENTBUS_CONTENT_LIMIT="2MiB")
    full = await small.run("add", "big")
    assert full.status == 1
    assert "ContentStoreFull" in full.err
    assert "AGENTBUS_CONTENT_LIMIT" in full.err
    cid = await small.told("add", "photos")
    assert [tree["cid"] for tree in (await small.run("ls", "--json")).objects] == [cid]


async def test_a_damaged_disk_is_told_and_repaired_by_adding_again(shell: Shell) -> None:
    cid = await shell.told("add", "big")
    [segment] = (shell.folder / ".home" / "content" / "segments").iterdir()
    with segment.open("r+b") as file:
        file.seek(1 << 20)
        file.write(b"?" * 100)
    damaged = await shell.run("get", cid, "-o", "copy", "--url", "memory://alone")
    assert damaged.status == 1
    assert "ContentNotFound: block" in damaged.err
    assert "damaged on the disk: add the content again" in damaged.err
    assert await shell.told("add", "big") == cid
    await shell.told("get", cid, "-o", "copy")
    assert (shell.folder / "copy").read_bytes() == (shell.folder / "big").read_bytes()


@pytest.mark.slow
async def test_a_full_disk_is_told(shell: Shell) -> None:
    cid = await shell.told("add", "big")
    full = os.open("/dev/full", os.O_WRONLY)
    try:
        words = ("-m", "agentbus", "content", "get", cid, "-o", "-")
        ended = await finish(await start(*words, cwd=shell.folder, env=shell.env, stdout=full))
    finally:
        os.close(full)
    assert (ended.status, ended.err.count("\n")) == (1, 1)
    assert "can't write to standard output: No space left on device" in ended.err


@pytest.mark.extended
async def test_ctrl_c_leaves_nothing_half_added(shell: Shell) -> None:
    words = ("-m", "agentbus", "content", "add", "-")
    process = await start(*words, cwd=shell.folder, env=shell.env, stdin=asyncio.subprocess.PIPE)
    assert process.stdin is not None
    async with asyncio.timeout(DEADLINE_S):
        for _ in range(8):
            process.stdin.write(bytes(1 << 20))
            await process.stdin.drain()  # so all but the last bytes were read
    process.send_signal(signal.SIGINT)
    ended = await finish(process)
    assert (ended.status, ended.out, ended.err) == (130, "", "")
    assert (await shell.run("ls", "--json")).objects == []


@pytest.mark.slow
async def test_a_terminal_sees_progress_which_is_gone_at_the_end(shell: Shell) -> None:
    master, slave = pty.openpty()
    os.rename(shell.folder / "big", shell.folder / "b\x1big")
    try:
        words = ("-m", "agentbus", "content", "add", "b\x1big")
        ended = await finish(await start(*words, cwd=shell.folder, env=shell.env, stderr=slave))
        said = os.read(master, 1 << 16).decode()
    finally:
        os.close(master)
        os.close(slave)
    assert ended.status == 0
    assert said.startswith("\radding b\\x1big: ")
    assert " of 3.0 MiB (" in said
    assert said.endswith(" \r")


async def test_why_shows_sources_and_results(shell: Shell) -> None:
    async with Node("memory://why", name="lab", content=shell.folder / ".home" / "content") as node:
        data = await node.content.put(b"data")
        model = await node.content.put(b"model", made_from=[data])
    head, made, source = (await shell.told("why", model)).splitlines()
    assert head.split() == ["MADE", "ARTIFACT", "BY", "PROGRAM", "PROOF"]
    assert model in made
    assert "lab in default" in made
    assert f"└─ {data}" in source
    results = (await shell.run("why", "--made-from", data, "--json")).objects
    assert [each["cid"] for each in results] == [data, model]
    few = await shell.run("why", model, "--limit", "1")
    assert "--limit" in few.err


async def test_add_states_from_what_something_was_made(shell: Shell) -> None:
    photos = await shell.told("add", "photos")
    big = await shell.told("add", "big", "--made-from", f"{photos}/sub/deep", "--made-from", f"ipfs://{photos}")
    made, *_ = (await shell.run("why", big, "--json")).objects
    assert made["made_from"] == [await shell.told("add", "--only-hash", "photos/sub/deep"), photos]


@pytest.mark.parametrize(
    ("size", "text"), [(0, "0 bytes"), (1023, "1,023 bytes"), (1536, "1.5 KiB"), (5 << 40, "5.0 TiB")]
)
def test_sizes(size: int, text: str) -> None:
    assert sized(size) == text

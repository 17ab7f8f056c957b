"""``agentbus content rm`` and ``verify``, and the warnings that lead to them."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from agentbus import Node
from agentbus.content._add import keep
from agentbus.content.replicas._replica_store import COPIES
from agentbus.content.store import BlockStore
from agentbus.errors import ContentFailed
from harness.nats_server import NatsServer
from tests.cli.test_content import Shell
from tests.content.trees import make


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    made = Shell(make(tmp_path / "anna", {"data": {"list": "customers"}}))
    (made.folder / "big").write_bytes(Random(1).randbytes(3 << 20))
    return made


@pytest.mark.slow
async def test_narrowing_access_names_rm_and_rm_names_what_still_gives_access(shell: Shell) -> None:
    cid = await shell.told("add", "--public", "data/list")
    for words in (("unpin", cid), ("add", "data/list")):
        assert f"agentbus content rm {cid}" in (await shell.run(*words)).err
    folder = await shell.told("add", "data")
    removed = await shell.run("rm", cid, "--json")
    assert removed.objects == [{"cid": cid, "still_in": [folder]}]
    assert f"agentbus content rm {folder}" in removed.err
    assert (await shell.run("rm", folder)).err == ""
    assert (await shell.run("ls", "--json")).objects == []
    assert (await shell.run("rm", folder)).status == 1


@pytest.mark.slow
async def test_verify_finds_damage_and_repairs_it_from_another_store(
    shell: Shell, server: NatsServer, realm: str, tmp_path: Path
) -> None:
    cid = await shell.told("add", "big", "--realm", realm)
    assert await shell.told("verify") == "4 blocks checked (3.0 MiB), 0 of them damaged"
    [segment] = (shell.folder / ".home/content/segments").iterdir()
    with segment.open("r+b") as file:
        file.seek(1 << 20)
        file.write(b"?" * 100)
    found = await shell.run("verify")
    assert (found.status, found.out.split()[:3]) == (1, ["damaged", cid, "big"])
    assert "verify --repair" in found.err
    alone = await shell.run("verify", "--repair", "--url", "memory://alone", "--realm", realm)
    assert (alone.status, "Add the original again" in alone.err) == (1, True)
    assert "damaged" in await shell.told("ls")
    async with Node(server.url, realm=realm, content=tmp_path / "other") as other:
        await other.content.put(shell.folder / "big")
        [report] = (await shell.run("verify", "--repair", "--json", "--url", server.url, "--realm", realm)).objects
    assert (report["ok"], report["repaired"], report["damaged"]) == (True, [cid], [])
    [tree] = (await shell.run("ls", "--json")).objects
    assert (tree["pinned"], tree["damaged"]) == (True, False)


@pytest.mark.slow
async def test_commands_warn_of_a_lost_index_and_repair_recovers_the_content(shell: Shell) -> None:
    cid = await shell.told("add", "big", "--public")
    for file in (shell.folder / ".home/content").glob("index.db*"):
        file.unlink()
    for command in ("ls", "gc", "verify"):
        assert (await shell.run(command)).err.count("verify --repair") == 1
    assert (await shell.run("verify")).status == 1
    assert f"recovered  {cid}" in await shell.told("verify", "--repair")
    listed = await shell.run("ls")
    assert "this store only" in listed.out
    assert "warning" not in listed.err
    await shell.told("get", cid, "-o", "copy")
    assert (shell.folder / "copy").read_bytes() == (shell.folder / "big").read_bytes()


@pytest.mark.slow
async def test_the_files_of_the_store_are_refused_as_targets(shell: Shell) -> None:
    cid = await shell.told("add", "data/list")
    store = shell.folder / ".home/content"
    [segment] = (store / "segments").iterdir()
    (shell.folder / "alias").symlink_to(store / "index.db")
    for command, target in (("get", "alias"), ("export", str(segment))):
        refused = await shell.run(command, cid, "-o", target)
        assert (refused.status, "belongs to the content store" in refused.err) == (1, True)
    async with Node("memory://targets", content=store) as node:
        for entry in store.iterdir():
            with pytest.raises(ContentFailed, match="belongs to the content store"):
                await node.content.save(cid, entry)
    assert await shell.told("get", cid, "-o", "-") == "customers"


async def test_verify_warns_if_there_was_no_store(shell: Shell) -> None:
    assert "there was no content store" in (await shell.run("verify")).err


@pytest.mark.slow
async def test_commands_for_one_realm_cover_recovered_content(shell: Shell) -> None:
    cid = await shell.told("add", "data", "--realm", "prod")
    for file in (shell.folder / ".home/content").glob("index.db*"):
        file.unlink()
    await shell.told("verify", "--repair")
    assert cid in await shell.told("ls", "--realm", "prod")
    for command, pinned in (("unpin", False), ("pin", True)):
        await shell.told(command, cid, "--realm", "prod")
        [tree] = (await shell.run("ls", "--json", "--realm", "prod")).objects
        assert (tree["recovered"], tree["pinned"]) == (True, pinned)


@pytest.mark.slow
async def test_ls_does_not_call_a_store_with_replicas_or_other_realms_empty(shell: Shell) -> None:
    await shell.told("add", "data/list", "--realm", "lab")
    with closing(BlockStore(shell.folder / ".home/content", limit=1 << 30)) as store:
        [tree] = store.trees()
        keep(store, replace(tree, id=0, realm="prod" + COPIES))
    [replica] = (await shell.run("ls", "--json", "--realm", "prod")).objects
    assert replica["for_others"]
    assert "it has content in 'lab', 'prod'" in (await shell.run("ls", "--realm", "test")).err

"""``agentbus content`` between two stores: over a broker, and over HTTP."""

from __future__ import annotations

import asyncio
import json
import signal
from pathlib import Path
from random import Random
from urllib.request import urlopen

import pytest

from agentbus import Node
from agentbus.content._cid import Cid
from agentbus.security import Identity
from agentbus.security.sealing import GroupKeeper
from harness.nats_server import NatsServer
from harness.realm_servers import World
from tests.cli.commands import end, line, running
from tests.cli.test_content import ABSENT, Shell
from tests.security.realm.conftest import world, worlds

pytestmark = pytest.mark.slow

__all__ = ["world", "worlds"]


async def test_content_is_fetched_from_another_node(server: NatsServer, realm: str, tmp_path: Path) -> None:
    bert, where = Shell(tmp_path / "bert"), ("--url", server.url, "--realm", realm)
    folder = tmp_path / "data"
    folder.mkdir()
    (folder / "small").write_text("small")
    (folder / "big").write_bytes(Random(1).randbytes(3 << 20))
    async with Node(server.url, realm=realm, content=tmp_path / "store") as node:
        cid = await node.content.put(folder)
        _, _, row = (await bert.told("ls", cid, *where)).splitlines()
        assert row.endswith("small")
        assert await bert.told("get", f"{cid}/small", *where) == "small"
        whole = [tree["cid"] for tree in (await bert.run("ls", "--json")).objects if tree["complete"]]
        assert whole == [row.split()[0]]  # and not all of the folder
        await bert.told("pin", cid, *where)
        absent = await bert.run("get", ABSENT, *where)
    assert absent.status == 1
    assert f"it runs a node in realm '{realm}'" in absent.err
    assert await bert.told("get", cid, "-o", "copy") == "copy"  # from the store, without a broker
    assert (bert.folder / "copy" / "big").read_bytes() == (folder / "big").read_bytes()


async def test_serve_gives_members_all_and_others_what_is_public(
    server: NatsServer, realm: str, tmp_path: Path
) -> None:
    anna, bert = Shell(tmp_path / "anna"), Shell(tmp_path / "bert")
    where = ("--url", server.url, "--realm", realm)
    public = await anna.told("add", "-", "--public", "--realm", realm, stdin="for all")
    private = await anna.told("add", "-", "--realm", realm, stdin="for members")
    words = ("content", "serve", "--members", "--port", "0", "--json", *where)
    async with running(*words, cwd=anna.folder, env=anna.env) as process:
        url = json.loads(await line(process.stdout))["url"]
        assert await asyncio.to_thread(_status, f"{url}/ipfs/{public}?format=raw") == (200, b"for all")
        assert (await asyncio.to_thread(_status, f"{url}/ipfs/{private}?format=raw"))[0] == 404
        assert await bert.told("get", private, "-o", "-", *where) == "for members"
        ended = await end(process, signal.SIGTERM)
    assert (ended.status, ended.err) == (0, "")


async def test_add_waits_for_copies(server: NatsServer, realm: str, tmp_path: Path) -> None:
    anna, where = Shell(tmp_path / "anna"), ("--url", server.url, "--realm", realm)
    async with (
        Node(server.url, realm=realm, content=tmp_path / "one") as one,
        Node(server.url, realm=realm, content=tmp_path / "two") as two,
    ):
        alone = await anna.run("add", "-", "--replicas", "2", *where, stdin="later")
        assert "1 of 2 stores has it" in alone.err
        cid = await anna.told("add", "-", "--replicas", "3", "--wait", "60", *where, stdin="weights")
        for node in (one, two):
            assert any(tree.pinned for tree in node.content_door.station().store().trees(root=Cid.parse(cid)))
        few = await anna.run("add", "-", "--replicas", "9", "--wait", "0.1", *where, stdin="more")
    assert (few.status, len(few.out.split())) == (1, 1)
    assert "after 0.1 s. Start more nodes" in few.err  # On a busy machine, the stores have not been counted yet.


async def test_a_member_adds_content_for_its_group(world: World, tmp_path: Path) -> None:
    held = {name: world.credentials(name) for name in ("boss", "anna", "bert")}
    for name, credentials in held.items():
        credentials.save(tmp_path / f"{name}.id")
    keeper = GroupKeeper("finance", held["boss"].pair, [held[name].pair.public for name in ("anna", "bert")])
    anna = Shell(tmp_path / "anna", AGENTBUS_IDENTITY=str(tmp_path / "anna.id"))
    async with Node(identity=Identity(held["boss"]), agents={"boss": keeper}, content=tmp_path / "boss"):
        words = ("--group", "finance", "--keeper", held["boss"].pair.public)
        cid = await anna.told("add", "-", *words, stdin="the accounts of May")
    assert await anna.told("get", cid, "-o", "-") == "the accounts of May"
    assert await anna.told("get", cid, "-o", "-", "--identity", str(tmp_path / "bert.id")) == "the accounts of May"
    refused = await anna.run("get", cid, "-o", "-", "--identity", str(tmp_path / "boss.id"))
    assert "encrypted for group 'finance'" in refused.err


def _status(url: str) -> tuple[int, bytes]:
    from urllib.error import HTTPError

    try:
        with urlopen(url) as answer:
            return answer.status, answer.read()
    except HTTPError as error:
        with error:
            return error.code, b""

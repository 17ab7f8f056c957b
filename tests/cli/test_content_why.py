"""``agentbus content why``: statements that other tools can check, and results that stay findable."""

from __future__ import annotations

import json
from base64 import b64decode
from hashlib import sha256
from pathlib import Path
from random import Random

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from agentbus import Node
from agentbus.content._cid import Cid
from agentbus.security import Identity
from agentbus.security.sealing import GroupKeeper
from harness.realm_servers import World
from tests.cli.test_content import Shell
from tests.content.trees import make
from tests.security.realm.conftest import world, worlds

pytestmark = pytest.mark.slow

__all__ = ["world", "worlds"]


@pytest.fixture
def shell(tmp_path: Path) -> Shell:
    files = {"data": {"sub": {"bad": "bad"}, "good": "good"}, "tokens": {"part": "tokens"}, "a": "a", "b": "b"}
    made = Shell(make(tmp_path / "anna", files))
    (made.folder / "model").write_bytes(Random(1).randbytes(3 << 20))
    return made


async def digests(shell: Shell, cid: str) -> list[str]:
    envelopes = (await shell.run("why", cid, "--envelope")).objects
    return [json.loads(b64decode(each["payload"]))["subject"][0]["digest"]["sha256"] for each in envelopes]


async def results(shell: Shell, address: str) -> set[str]:
    return {each["cid"] for each in (await shell.run("why", "--made-from", address, "--json")).objects[1:]}


async def test_a_statement_has_the_hash_of_a_file_and_the_address_of_a_folder(shell: Shell) -> None:
    a = await shell.told("add", "a")
    model, small, folder = (await shell.told("add", "model", "b", "data", "--made-from", a)).split()
    assert await digests(shell, model) == [sha256((shell.folder / "model").read_bytes()).hexdigest()]
    assert await digests(shell, small) == [sha256(b"b").hexdigest()]
    assert await digests(shell, folder) == [Cid.parse(folder).digest.hex()]
    unsigned = await shell.run("why", model, "--public-key")
    assert (unsigned.status, unsigned.out) == (1, "")
    assert "--identity" in unsigned.err


async def test_the_public_key_verifies_the_envelope_of_encrypted_content(shell: Shell, world: World) -> None:
    boss, anna = world.credentials("boss"), world.credentials("anna")
    anna.save(shell.folder / "anna.id")
    keeper = GroupKeeper("finance", boss.pair, [anna.pair.public])
    words = ("--group", "finance", "--keeper", boss.pair.public, "--identity", "anna.id")
    async with Node(identity=Identity(boss), agents={"boss": keeper}, content=shell.folder / "boss"):
        cid = await shell.told("add", "model", "--made-from", await shell.told("add", "a"), *words)
    assert await digests(shell, cid) == [Cid.parse(cid).digest.hex()]
    envelope = json.loads(await shell.told("why", cid, "--envelope"))
    key = load_pem_public_key((await shell.told("why", cid, "--public-key")).encode())
    kind, payload = envelope["payloadType"].encode(), b64decode(envelope["payload"])
    signed = b"DSSEv1 %d %b %d %b" % (len(kind), kind, len(payload), payload)
    key.verify(b64decode(envelope["signatures"][0]["sig"]), signed)


async def test_results_are_found_after_an_intermediate_folder_was_collected(shell: Shell) -> None:
    data = await shell.told("add", "data")
    tokens = await shell.told("add", "tokens", "--made-from", data)
    model = await shell.told("add", "model", "--made-from", f"{tokens}/part")
    await shell.told("unpin", tokens)
    await shell.told("gc")
    assert await results(shell, data) == {tokens, model}
    assert data in await shell.told("why", model)


async def test_results_are_found_through_folders_but_not_through_neighbours(shell: Shell) -> None:
    data = await shell.told("add", "data")
    bad, good = (await shell.told("add", "--only-hash", "data/sub/bad", "data/good")).split()
    of_all = await shell.told("add", "a", "--made-from", data)
    of_good = await shell.told("add", "b", "--made-from", good)
    assert await results(shell, bad) == await results(shell, f"{data}/sub/bad") == {of_all}
    assert await results(shell, data) == {of_all, of_good}


async def test_a_second_statement_does_not_replace_the_first_and_both_are_fetched(shell: Shell, tmp_path: Path) -> None:
    async with (
        Node("memory://why", content=tmp_path / "maker") as maker,
        Node("memory://why", content=shell.folder / ".home/content") as reader,
    ):
        inputs = [await maker.content.put(data) for data in (b"first", b"second")]
        [model] = {await maker.content.put(b"model", made_from=[each]) for each in inputs}
        await reader.content.fetch(model)
    for each in inputs:
        assert await results(shell, each) == {model}
    assert len(await digests(shell, model)) == 2

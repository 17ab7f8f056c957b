"""Content in a realm with identities: who gets it, and who does not even hear that it is there."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from agentbus import Agent, Node
from agentbus.errors import ConfigurationError, ContentNotFound, Unauthorized
from agentbus.security import Identity
from agentbus.security.sealing import GroupKeeper, GroupMember
from harness.realm_servers import World

DATA = os.urandom(3_000_000)
Members = Callable[..., Node]


@pytest.fixture
def member(world: World, tmp_path: Path) -> Members:
    """Makes nodes that host the agent of their name, each with a store of its own."""

    def make(name: str, role: str = "agent", agents: tuple[str, ...] | None = None, **options: object) -> Node:
        names = (name,) if agents is None else agents
        return Node(identity=world.identity(name, role, names), content=tmp_path / "stores" / name, **options)  # type: ignore[arg-type]

    return make


async def read(node: Node, cid: str) -> bytes:
    async with node.content.open(cid) as file:
        return await file.read()


async def refused(*nodes: Node, cid: str) -> None:
    """All are told what they would be told if nobody had it."""
    found = await asyncio.gather(*(read(node, cid) for node in nodes), return_exceptions=True)
    assert [(type(each), "no reachable node has" in str(each)) for each in found] == [(ContentNotFound, True)] * len(
        nodes
    )
    assert all("any more" not in str(each) for each in found), "a holder has told that it has it"


@pytest.mark.slow
async def test_content_is_given_to_its_readers_alone(member: Members) -> None:
    async with (
        member("owner") as owner,
        member("hall", agents=("anna",)) as anna,
        member("desk", "operator", ()) as admin,
        member("bert") as bert,
        member("operator") as named_like_a_role,
    ):
        cid = await owner.content.put(DATA, readers=["anna", "role:operator"])
        assert await read(anna, cid) == await read(admin, cid) == DATA
        await refused(bert, named_like_a_role, cid=cid)


@pytest.mark.slow
async def test_an_agent_named_like_a_role_is_no_role(member: Members) -> None:
    async with member("owner") as owner, member("operator") as agent, member("desk", "operator", ()) as admin:
        cid = await owner.content.put(DATA, readers="operator")
        assert await read(agent, cid) == DATA
        await refused(admin, cid=cid)


@pytest.mark.slow
async def test_a_fetched_copy_keeps_its_readers(member: Members) -> None:
    async with member("anna") as anna, member("bert") as bert, member("carl") as carl:
        async with member("owner") as owner:
            cid = await owner.content.put(DATA, readers=["anna", "carl"])
            await anna.content.fetch(cid)
        assert await read(carl, cid) == DATA  # of anna
        await refused(bert, cid=cid)


@pytest.mark.slow
async def test_content_is_for_the_whole_realm_by_default(member: Members) -> None:
    async with member("owner") as owner, member("anna") as anna, member("desk", "operator", ()) as admin:
        cid = await owner.content.put(DATA)
        assert await read(anna, cid) == await read(admin, cid) == DATA


async def test_what_only_some_may_read_is_not_sent_to_many(member: Members) -> None:
    heard: list[str] = []
    async with (
        member("owner") as owner,
        member("anna") as anna,
        member("bert") as bert,
        member("spy") as spy,
    ):

        def hear(subject: str, _body: bytes, _reply: str, _headers: object) -> None:
            heard.append(subject)

        spy.transport.subscribe("plant.ev.agentbus-wire-v1-ContentPiece.>", hear)
        await spy.transport.flush()
        while not heard:  # two who fetch what all may read, at the same time
            cid = await owner.content.put(os.urandom(9_000_000))
            await asyncio.gather(anna.content.fetch(cid), bert.content.fetch(cid))
            await spy.transport.flush()
        cid = await owner.content.put(os.urandom(9_000_000), readers=["anna", "bert"])
        await asyncio.gather(anna.content.fetch(cid), bert.content.fetch(cid))
        await owner.transport.flush()
        await spy.transport.flush()
    assert not [subject for subject in heard if cid in subject]


@pytest.mark.parametrize(
    ("readers", "why"),
    [
        (["an na"], "reader 'an na' is not allowed"),
        (["anna\nbert"], "not allowed"),
        (["role:"], "role:operator"),
        ([""], "role:operator"),
        ([f"a{number}" for number in range(257)], "257 readers, but only 256 are allowed"),
    ],
)
async def test_readers_that_are_none_are_refused(member: Members, readers: list[str], why: str) -> None:
    async with member("owner") as owner:
        with pytest.raises(ConfigurationError, match=why):
            await owner.content.put(b"", readers=readers)
        with pytest.raises(ConfigurationError, match="cannot be combined with public"):
            await owner.content.put(b"", readers=["anna"], public=True)


async def get(cid: str, path: Path, identity: Path) -> tuple[int, str]:
    """Runs `agentbus content get` with a store of its own."""
    words = ("content", "get", cid, "-o", str(path), "--identity", str(identity))
    home = {**os.environ, "AGENTBUS_HOME": f"{path}.home"}
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "agentbus",
        *words,
        env=home,
        stderr=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    _, said = await process.communicate()
    return process.returncode or 0, said.decode()


@pytest.mark.extended
async def test_a_member_of_a_group_needs_its_identity_alone_to_read(world: World, tmp_path: Path) -> None:
    held = {name: world.credentials(name) for name in ("boss", "anna", "bert", "eve")}
    for name in ("bert", "eve"):
        held[name].save(tmp_path / f"{name}.id")
    keeper = GroupKeeper("finance", held["boss"].pair, [held[name].pair.public for name in ("anna", "bert")])
    anna = GroupMember("finance", held["anna"].pair, held["boss"].pair.public)

    def node(name: str, **agents: Agent) -> Node:
        return Node(identity=Identity(held[name]), agents=agents, content=tmp_path / name)

    async with node("boss", keeper=keeper), node("eve") as eve:
        async with node("anna", team=anna) as adder:
            await anna.ready()
            cid = await adder.content.put(DATA, group="finance")
            await eve.content.pin(cid)  # a copy that it can't read
            with pytest.raises(Unauthorized, match="encrypted for group 'finance'"):
                await read(eve, cid)
        async with node("bert") as bert:
            assert await read(bert, cid) == DATA
        assert await get(cid, tmp_path / "bert.file", tmp_path / "bert.id") == (0, "")
        assert (tmp_path / "bert.file").read_bytes() == DATA
        code, said = await get(cid, tmp_path / "eve.file", tmp_path / "eve.id")
        assert code
        assert "encrypted for group 'finance'" in said
        assert not (tmp_path / "eve.file").exists()
